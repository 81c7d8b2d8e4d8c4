# mos up --interface. Machine 4 is not on the second network.
. "${scenario%/*}/up_common.sh"
for m in 2 3 4; do machine $m; done
second_network 1 2 3

exits 1 mos up --interface ib9 host2
says "no usable IPv4 address on ib9; it has .*ib0 (10.99.0.1)"
exits 0 mos up --interface ib9,ib0 host2
exits 1 mos up host3 host4
says "node 3 (host3, 10.99.0.3): a test process migrated"
says "^mos up: host4: .*no usable IPv4 address"
exits 1 mos up --interface lan
says "run mos down first"
ip link set lan down
start_job
for node in 2 3; do migrate_job $node; done
end_job
ip link set lan up
exits 0 mos down
echo "a standing cluster keeps its network"

on 3 ip rule add to 10.99.0.0/24 prohibit
for m in 1 2; do on $m ip rule add to 10.99.0.3 prohibit; done
exits 0 mos up --interface ib0 host2 host3 -- mossetpe -r
says "host3: no connection on TCP port [0-9]* through ib0"
says 10.99.0.2
lacks 10.88
echo "no other network is used"
