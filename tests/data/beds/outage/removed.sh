# Jobs stop waiting for a node that is removed from the map, as by "mos down --force".
waits='$| = 1; print "1\n"; sleep 1 until -e "stop"'
job removed mosrun -L -5 perl -e "$waits"
job batch mosbatch -5 perl -e "$waits"
job kept mosrun -L -4 perl -e "$waits"
isolate 4 5
for name in removed batch kept; do waitfor grep unreachable $name.err; done
echo "10.87.0.1 4" >node-1/etc/mosix/mosix.map
mossetpe
for name in removed batch; do
    finish $name
    echo "$name $status" $(grep -o "removed from the cluster" $name.err)
done
rejoin 4
touch stop
finish kept
echo "kept $status"
