# Placement over a slow link.
. "${scenario%/*}/slow_common.sh"
migrations() { grep -c "migrated from node $1" mosd-1 || :; }
has_migrated() { [ "$(migrations "$1")" -gt "$2" ]; }

mosrun -b python3 "${scenario%/*}/slow_pool.py" 1000 5 &
waitfor grep "link to 10.87.0.2" mosd-1
# A busy machine can only make the link seem slower.
awk '/link to/ { exit !($(NF - 3) >= 30 && $(NF - 1) <= 60) }' mosd-1
echo measured

[ "$(mosbestnode)" = 10.87.0.1 ]
echo "new programs start at home"

waitfor has_migrated 1 0
echo "a worker leaves"
: >chatty
waitfor has_migrated 2 0
echo "it returns for its syscalls"
