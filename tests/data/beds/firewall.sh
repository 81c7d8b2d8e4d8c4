# A fire-wall on machine 2 lets datagrams through, and drops what belongs to connections.
# Otherwise the doctor's findings would depend on whether this kernel can encrypt.
for node in 1 2; do echo off >"$D/node-$node/etc/mosix/encryption"; done
mossetpe; on2 mossetpe
mosrun sh -c 'while :; do :; done' &
p=$!
on2 ip rule add ipproto tcp sport 20253 blackhole
trouble() { mosctl localstatus | grep -q "^Trouble: .*10.87.0.2: no response.*firewall"; }
waitfor trouble
mosctl localstatus | grep "respond"
mosmon | grep -o "10.87.0.2 *cut"
mosps | grep -o "$p .*no connection to any other node" | grep -o "no .*"
mosctl doctor | grep -o -e "a firewall .*" -e "-> open .* between all nodes"
on2 ip rule del ipproto tcp sport 20253 blackhole
well() { ! mosctl localstatus | grep -q "^Trouble"; }
waitfor well
mosctl doctor >"$D/found"; grep -v "not encrypted" "$D/found"
mosmigrate --wait $p 2
kill $p
