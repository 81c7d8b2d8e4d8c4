# Unusual hosts work, and bad ones do not stop the others.
. "${scenario%/*}/up_common.sh"

# 2 and 3 share a home with noisy startup files.
mkdir "$D/home-2"
ln -s home-2 "$D/home-3"
machine 2 /bin/tcsh 2002
machine 3 /bin/bash 2002
echo 'echo -n hello' | tee "$D/home-2/tester/.cshrc" >"$D/home-2/tester/.bashrc"
# 4 can run programs only from /dev/shm.
machine 4
for dir in /run/home /tmp; do on 4 mount -n -o remount,bind,noexec $dir; done
on 4 mount -n -t tmpfs -o size=64k full /var/tmp
# On 5, another program has the cluster's port.
machine 5
on 5 perl -MIO::Socket -e '$s = IO::Socket::INET->new(LocalPort => 24000, Listen => 1) or die;
    open F, ">/tmp/bound"; sleep' &
waitfor on 5 test -e /tmp/bound
machine 6 /bin/false
machine 7
me ssh host7 'd=.local/state/mos/host7/etc/mosix; mkdir -p $d; echo mine >$d/mosix.map'

exits 1 mos up --port 24000 host5
says "no cluster was created"
is_clean 5 1

exits 1 mos up --port 24000 host2 host3 host4 host5 host6 host7 10.88.0.2
says "^mos up: host5: .*port 24000"
says "^mos up: host6: the login ended with status 1"
says "^mos up: host7: .*mosix.map was written or edited outside mos up"
says "10.88.0.2 is the same machine as node 2"
says "No fault found"
for node in 2 3 4; do says "node $node .* migrated there and back"; done
nodes_are 1 2 3 4
[ "$(cat "$(etc 7)"/*)" = mine ]
is_clean 5
echo "bad hosts are left out"

# Any node can be a home and use the queue, but only node 1 manages the cluster.
for node in 1 2 3 4; do echo "out-of-order 1" >"$(etc $node)/queue.conf"; done
exits 0 ssh host4 .local/state/mos/host4/bin/mosrun -q -L -2 echo queued
says queued
for node in 1 2 3 4; do rm "$(etc $node)/queue.conf"; done
exits 0 mosrun -L -2 -X/var/tmp sh -c "head -c 11M /dev/zero >/var/tmp/private"
exits 1 ssh host4 /run/bed/bin/mos up host5
says "already node 4"

if [ "$users" != tester ]; then
    root=/run/home/tester/.local/state/mos/$(hostname)
    [ "$(stat -c %a "$root")" = 700 ]
    chmod 755 "$root"
    MOSIX_ROOT=$root setpriv --reuid nobody mosbatch -2 true 2>"$D/out" && fail "another user"
    says "serves only the user"
fi
exits 0 mos down
is_clean 2 3 4 1
echo removed

on 3 hostname host2
exits 1 mos up host2 host3
says "need different host names"
says "No fault found"
exits 0 mos down
echo "equal names are refused"

echo 'cat >/dev/null' >"$D/home-2/tester/.bashrc"
exits 1 env MOS_NETWORK_TIMEOUT=9 mos up host3
says "host3: no response"
echo "a silent host times out"
