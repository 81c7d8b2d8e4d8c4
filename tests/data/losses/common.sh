# `start ARG...` runs a job. `lose` kills the host of its `tool`, and `ends STATUS` waits for the job.
cd $MOSIX_ROOT
export XDG_CACHE_HOME=$PWD/cache FREEZE_DIR=$PWD PATH=$PWD:$PATH python=$(python)
cat >tool <<'END'
#!/usr/bin/perl
# Until the file "lost" exists, it waits on node 2 in the middle of its output.
$| = 1;
print "1\n";
unless (-e "lost") {
    syscall 2, $path = "/proc/self/migrate", 0101, 2;
    mkdir "waiting";
    sleep;
}
print "2\n";
END
chmod +x tool
start() { case=$*; rm -rf waiting lost go; mosrun "$@" >out 2>said & p=$!; }
node_dies() { kill -9 $(pgrep -f '^mos-host' -P $(pgrep -d, -P $PPID)) || fail "$case: nothing is remote"; }
lose() { until_ok test -e waiting; touch lost; node_dies; }
has_ended() { ! kill -0 $p; }
ends() { until_ok has_ended; wait $p; status=$?; [ $status = $1 ] || fail "$case: status $status: $(cat out said)"; }
says() { grep -q "$1" said || fail "$case: no '$1' in: $(cat said)"; }
prints() { [ "$(echo $(cat out))" = "$1" ] || fail "$case: $(cat out said)"; }
