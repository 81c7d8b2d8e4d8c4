# Owners and groups, with and without a user namespace. Needs root.
. "${scenario%/*}/common.sh"
target 2
work tester
member() { HOME=/run/home/tester setpriv --reuid tester --regid tester --groups 1500 "$@"; }
for option in -T --no-namespace; do
    rm -rf ./*
    member sh -c 'mkdir shared; echo a | tee edited source packed shared/f >regrouped
        chgrp -R 1500 ./*; chmod g+s shared'
    [ $option = -T ] && warning="*cannot see the group*" || warning=
    expect 0 "$warning" member mrc $option host2 sh -ec '
        sed -i s/a/b/ edited shared/f; cp -p source copy; gzip packed; cp source plain'
    expect 0 "$warning" member mrc $option host2 chgrp tester regrouped
    expect 0 "1500 1500 1500 1500 2001 2001 " \
        stat --printf '%g ' edited shared/f copy packed.gz plain regrouped
done
expect 0 "*cannot see the group*" member mrc host2 cp -a shared hidden
expect 0 "" member mrc --no-namespace host2 cp -a shared visible
expect 0 1500 stat -c %g visible
expect 1 "*not permitted*" member mrc --no-namespace host2 chgrp 1501 source

work root
touch f ../outside
chown 7:8 f
ln -s ../outside link
mknod device c 1 3
expect 1 "7:8*device*not permitted*" mrc host2 sh -c 'stat -c %u:%g f; cp -p f g; chown -h 9 link device'
expect 0 "7:8 9:0 0:0 0:0 " stat --printf '%u:%g ' g link ../outside device
