# 300 nodes of mos up --listen come and go during one job.
. "${scenario%/*}/up_joins.sh"
cp "${scenario%/*}/lifetimes.py" /run/bed
me /usr/bin/python3 /run/bed/lifetimes.py 300
