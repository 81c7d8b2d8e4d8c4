# wait.sh with relayed links, whether or not this kernel has TLS.
for node in 2 3 4 5; do
    echo "10.87.0.$node tcp 10.87.0.$node" >>node-1/etc/mosix/links
    echo "10.87.0.1 accept" >node-$node/etc/mosix/links
    on $node mossetpe
done
mossetpe
. "${scenario%/*}/wait.sh"
