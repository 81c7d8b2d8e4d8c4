# Standard I/O, exit status, exports and their limits, as each user.
. "${scenario%/*}/common.sh"
target 2
for user in $users; do
    work "$user"
    echo private >../outside
    ln -s ../outside link
    cp /bin/cat program
    echo input | expect 7 "host2 $user $PWD 1*link: No such file*" mrc -e A=1 host2 sh -c '
        echo $(hostname) $(id -un) $PWD $A${T:+ leaked}; ./program >copy; cat link; exit 7'
    expect 0 "input" cat copy
    expect 0 "$user" stat -c %U copy
    expect 0 "" on 2 ls -A "$PWD"
    expect 1 "/new/place*input*Read-only*" mrc -r .=/new/place host2 sh -c 'pwd; cat copy; rm copy'
    is_clean 2
done
expect 127 "mrc: host2: absent: No such file*" mrc host2 absent
expect 2 "*writable through*" mrc -d .. -r . host2 true
expect 2 "*must be an absolute path*" mrc -d .=relative host2 true
expect 2 "*would hide*" mrc -d / host2 true
as "$user" python3 $T/consistency.py host2 host2
