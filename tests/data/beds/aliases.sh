# Processes with threads of both clusters begin in the other one, and go wherever they are told, by orders of their homes and of those who
# have them.
mosctl whois 10.8.2.1
where() { mosps | awk -v pid="$1" '$1 == pid { print $3 }'; }
mosrun -r3 "$D/counter" "$D/a1.count" "$D/stop" 8 - 3 2>"$D/a1.err" &
p=$!
waitfor test -s "$D/a1.count"
places=$(where $p)
for to in 4 10.8.1.2 10.8.2.2 home; do
    mosmigrate --wait $p $to
    places="$places $(where $p)"
done
echo "the counter of a1: $places"

# Those who have it tell it to go on: each names the next as it knows it.
guest() { on $1 mosps -V | awk -v pid=$p '$4 == pid { print $1 }' | grep .; }
is_at() { test "$(where $p)" = "$1"; }
goes_on() {
    waitfor guest $1
    on $1 mosmigrate --wait "$(guest $1)" $2 >/dev/null
    waitfor is_at $3
    places="$places $3"
}
mosmigrate --wait $p 3
places=
goes_on b1 10.8.2.2 4
goes_on b2 10.9.0.12 2
goes_on a2 10.8.1.1 here
echo "by orders of those who have it:$places"

on b1 sh -c '(mosrun -r1 "$@"; echo $? >$MOSIX_ROOT/status) & ' sh "$D/counter" "$D/b1.count" "$D/stop" 8 - 3 2>"$D/b1.err"
waitfor test -s "$D/b1.count"
q=$(on b1 mosps | awk 'NR == 2 { print $1 }')
theirs() { on b1 mosps | awk -v pid="$q" '$1 == pid { print $3 }'; }
places=$(theirs)
for to in 2 4 10.9.0.11; do
    on b1 mosmigrate --wait $q $to
    places="$places $(theirs)"
done
mosctl expel
home() { test "$(theirs)" = here; }
waitfor home
echo "the counter of b1: $places here"

touch "$D/stop"
wait $p && true
echo "a1 $?: $(cat "$D/a1.err")"
waitfor test -s "$D/b1/status"
echo "b1 $(cat "$D/b1/status"): $(cat "$D/b1.err")"
seq "$(wc -l <"$D/a1.count")" | cmp - "$D/a1.count"
seq "$(wc -l <"$D/b1.count")" | cmp - "$D/b1.count"
