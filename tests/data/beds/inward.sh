# This machine's own fire-wall lets no connection in. It can connect to machine 2, which could not say anything to it then.
# All it asks gets through, and all is well but for what others ask.
# A relayed link would work in both directions.
for node in 1 2; do echo off >"$D/node-$node/etc/mosix/encryption"; done
mossetpe; on2 mossetpe
mosrun sh -c 'while :; do :; done' &
p=$!
mosrun -2 sh -c 'while :; do (:); echo; done' >"$D/beats" &
away=$!
there() { mosps | grep "^ *$away .* 2 *here "; }
waitfor there
ip rule add ipproto tcp sport 20253 blackhole
status=0
mosrun -2 echo started || status=$?
echo "mosrun: $status"
mosmigrate --wait $p 2 2>&1 | grep -o "the target node cannot reach the home node"
# What is there already goes on, and makes processes, also after it could not be sent away.
guest=$(on2 mosps -V | awk '/sh -c/ { print $1; exit }')
on2 mosmigrate "$guest" out
beats=$(wc -l <"$D/beats")
goes_on() { [ $(wc -l <"$D/beats") -gt $((beats + 20)) ]; }
waitfor goes_on
trouble() { mosctl localstatus | grep -q "^Trouble: .*10.87.0.2 cannot connect to this node"; }
waitfor trouble
mosmon | grep -o "10.87.0.2 *cut"
mosps | grep -o "$p .*no other node can connect" | grep -o "no .*"
ip rule del ipproto tcp sport 20253 blackhole
well() { ! mosctl localstatus | grep -q "^Trouble"; }
waitfor well
mosmigrate --wait $p 2
kill $p $away
