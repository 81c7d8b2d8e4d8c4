# A C build, git, SQLite and Python give the same output and files as natively.
. "${scenario%/*}/common.sh"
target 2
for user in $users; do
    work "$user"
    as "$user" mkdir native remote
    (cd native; as "$user" sh $T/workload.sh) >native.out 2>&1 || cat native.out
    (cd remote; mrc host2 sh $T/workload.sh) >remote.out 2>&1 || cat remote.out
    diff native.out remote.out
    diff -r --no-dereference -x .git -x __pycache__ -x fifo -x socket native remote
done
expect 1 "*Read-only*" mrc -r . -d remote host2 touch remote/new new
test -e remote/new
seq 1000000 >numbers
for option in -i -T; do mrc $option host2 cat <numbers | cmp - numbers; done
as tester python3 $T/terminal.py
