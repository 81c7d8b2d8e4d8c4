# Jobs run and migrate during random faults. Each must produce its native output, or report the loss of
# machine 5 if that has crashed. Every job appends to a file, so that one that ran twice is noticed.
state=$(echo "$MOS_SEED" | cksum | cut -d ' ' -f 1)
# Sets $pick to a number from 1 to $1.
draw() { state=$(((state * 1103515245 + 12345) % 2147483648)); pick=$((state / 65536 % $1 + 1)); }

# Each program does one step for each line of its input.
cat >tools <<'X'
while read -r n; do case $n in *1) seq "$n" 3000 | gzip | cksum ;; esac; done
X
cat >pipeline <<'X'
perl -ne '$| = 1; for $i (1 .. 100) { print "$i $_" x 5 }' | perl -ne '$| = 1; $sum += unpack "%32C*", $_; print "$sum\n" unless $. % 500'
X
cat >memory <<'X'
exec perl -ne '$| = 1; $data .= $_ x 20000; print unpack("%32N*", $data), "\n" if /1$/'
X
cat >threads <<'X'
exec perl -Mthreads -e '$| = 1; while (sysread STDIN, $c, 1) { print threads->create(sub { $n * $n })->join, "\n" if $c eq "\n" && ++$n }'
X
cat >run <<'X'
name=$1 program=$2; shift 2
perl -e '$| = 1; until (-e "stop" && $n) { print ++$n, "\n"; select undef, undef, undef, .7 } open F, ">", shift; print F $n' $name.steps |
    "$@" sh -c "echo >>$name.runs; . ./$program"
X
jobs=
draw 4; node=$pick
for program in tools pipeline memory threads; do
    for launcher in mosrun "mosrun --survive" mosbatch; do
        node=$((node % 4 + 1)); [ $node != 1 ] || node=5
        draw 2; [ $pick != $node ] || pick=1
        name=$program-$(echo $launcher | tr -d ' ')
        job $name nsenter -t "$(cat init-$pick)" -n -m -p env -C "$D" MOSIX_ROOT="$D/node-$pick" sh run $name $program $launcher -$node
        echo $node >$name.node
        jobs="$jobs $name"
    done
done

migrate_some() {
    for home in 1 2; do
        draw 5; target=$pick
        draw 3
        for pid in $(on $home pgrep --ns 1 -f '^perl -(ne|M)' | sed -n "$pick~3p"); do
            on $home mosmigrate $pid $target >/dev/null 2>&1 &
        done
    done
    draw 9; sleep 0.$pick
}
has_crashed=false
draw 4; first=$pick
for round in 1 2 3 4 5 6 7 8; do
    draw 5; one=$pick
    draw 5; other=$pick
    draw 12; seconds=$((pick + 4))
    migrate_some
    fault=$(((first + round) % 4))
    [ $round != 7 ] || fault=4
    echo "fault $fault: machines $one and $other, $seconds s" | tee -a log >&2
    case $fault in
    0) isolate $one $other; sleep $seconds; rejoin $one $other ;;
    1) on $one ip link set cable down; sleep $seconds; on $one ip link set cable up ;;
    2)
        on $one nft 'add table ip loss; add chain ip loss in { type filter hook input priority 0; }; add rule ip loss in iif cable numgen random mod 10 0 drop'
        migrate_some; sleep 5
        on $one nft delete table ip loss ;;
    3) on $one sh -c 'kill -9 $(cat $MOSIX_ROOT/etc/mosix/var/mosd.pid)'; sleep 2; start_mosd $one ;;
    4) crash 5; boot 5; has_crashed=true ;;
    esac
    sleep 3
    $has_crashed || ! grep -i lost ./*.err || fail "a job was lost although no machine has crashed"
done

touch stop
for name in $jobs; do
    finish $name
    [ "$(wc -l <$name.runs)" = 1 ] || fail "$name ran twice"
    case $name in
    *mosbatch) loss="lost the connection to the job"; [ "$(cat $name.node)" = 5 ] || loss=none ;;
    *) loss="Lost communication with 10.87.0.5" ;;
    esac
    if grep -q "$loss" $name.err; then echo "$name was lost" >&2; continue; fi
    [ $status = 0 ] || fail "$name: status $status"
    ! grep -v -e "is unreachable; waiting" -e "would not survive" $name.err || fail "$name printed errors"
    seq "$(cat $name.steps)" | sh "${name%%-*}" | cmp - $name.out || fail "$name: wrong output"
done
for node in 1 2 3 4 5; do waitfor on $node sh -c '! pgrep -f "^mos-(host|relay|mover)"'; done
echo "all jobs are accounted for"
