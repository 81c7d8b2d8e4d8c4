# mos up under mrc, and an export of the home directory, which contains the target's node.
. "${scenario%/*}/common.sh"
target 2
target 3
work tester
expect 1 "*would end with the job*ssh*" mrc host2 mos up host3
expect 0 "*" as tester ssh host2 "$(echo "$output" | cut -d '"' -f 2)" host3
cd ..
echo data >file
expect 0 data mrc host2 mosrun -2 cat file
expect 0 data mrc -r . host2 mosrun -2 cat file
expect 0 host3 mrc host2 mosbatch -2 hostname
test ! -e .local
