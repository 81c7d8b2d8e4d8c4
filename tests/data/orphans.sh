cd $MOSIX_ROOT
trap 'kill $(cat pids native locked)' EXIT
for job in 1 2; do mosrun sh -c 'env -i sleep 600 & echo $!; env -i sleep 600 & echo $!' >>pids 2>&1; done
mosrun mosnative sh -c 'env -i sleep 600 & echo $!' >native 2>&1
mosrun mosrun -L -h sh -c 'env -i sleep 600 & echo $!' >locked 2>&1
grep -q 'file locks *unlimited' /proc/$(cat locked)/limits || fail "a locked orphan has the outer job's mark"
for p in $(cat pids); do
    until_ok grep -x sleep /proc/$p/comm; until_ok known $p; move $p 2; until_ok at_node $p 2
done
[ $(mosps | grep -c sleep) = 4 ] || fail "not exactly the four are listed"
