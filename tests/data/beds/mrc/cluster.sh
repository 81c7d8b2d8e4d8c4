# mrc nests, and a job uses the cluster of its target.
. "${scenario%/*}/common.sh"
# Without the capabilities that an ordinary user has in the bed.
in_node="setpriv --inh-caps=-all --ambient-caps=-all env MOSIX_ROOT=/var/tmp/node"
for node in 2 3; do
    target $node
    on $node sh -ec 'mkdir -p /var/tmp/node/etc/mosix/var; cd /var/tmp/node/etc/mosix
        echo "10.88.0.2 2" >mosix.map
        echo "2 10.88.0.2 2" >userview.map
        printf "tcp 20253\nudp 20253\n" >ports
        echo $0 >speed
        umask 077; echo "the password of a test" >secret' $((node == 2 ? 500 : 50000))
    on $node $in_node mosd -f >"$D/mosd-$node" 2>&1 &
done
waitfor on 2 $in_node mosrun -r3 true

for user in $users; do
    work "$user"
    echo input >in
    expect 3 "" mrc -d .=/project host2 mosrc host3 sh -c '(hostname; cat in) >out; exit 3'
    expect 0 "host3?input" cat out

    # Exported programs compute until one of them is on node 3, which claims to be faster.
    cp /bin/sh shell
    cat >worker <<'END'
until [ -e spread ]; do
    i=0; while [ $i -lt 200000 ]; do i=$((i + 1)); done
done
read line <in; echo $line >>results
END
    mrc -d .=/project -e MOSIX_ROOT=/var/tmp/node host2 sh -ec "
        mosrun -r3 -L ./shell -c 'read line <in; echo \$line >remote'
        seq 2 | mosrun -b xargs -P0 -n1 ./shell worker" &
    waitfor grep -q input remote
    waitfor on 2 sh -c 'MOSIX_ROOT=/var/tmp/node mosps -A | grep -E "[?] +3 .*shell worker"'
    : >spread
    wait $!
    expect 0 2 grep -c input results
done
