# Viewers turn to the user's next temporary cluster, unless one was selected for them.
. "${scenario%/*}/up_jobs.sh"
machine 2
machine 3
start() {
    me mos up $2 -- -L $pool $1 >$1.out 2>&1 &
    job=$!
    waitfor test -s $1.pids
}
end() { touch $1.end; wait $job; }
# serves PORT PATH TEXT
serves() {
    /usr/bin/python3 -c 'import sys; from urllib.request import *
page = build_opener(ProxyHandler({})).open("http://127.0.0.1:%s/%s" % tuple(sys.argv[1:3])).read()
sys.exit(sys.argv[3] not in page.decode())' "$@"
}
viewer() { me sh -c "echo \$\$ >>viewers; exec $1" >>viewers.out 2>&1 & }
# The chart says how many nodes there are.
shows() { grep -aq "$1" chart; }

viewer "mosmon --web 18251"
waitfor serves 18251 metrics "mos_up 0"
start one host2
waitfor serves 18251 metrics 'host="host2"'
echo "a dashboard waits for the first cluster"

viewer "mosmon --web 18252"
viewer "env MOSIX_ROOT=$(cat one.root) mosmon --web 18253"
me mkfifo keys
exec 7<>keys
viewer "env TERM=xterm script -qfec 'stty rows 24 cols 80; exec mosmon -t' chart <keys"
for port in 18252 18253; do waitfor serves $port metrics 'host="host2"'; done
waitfor shows "2 nodes"
end one
start two "host3 host2"
for port in 18251 18252; do
    waitfor serves $port metrics 'host="host3"'
    waitfor serves $port api/jobs "\"pid\":$(head -n 1 two.pids)"
done
waitfor shows "3 nodes"
waitfor shows "host3 host2"
echo "viewers follow"

waitfor serves 18253 metrics "mos_up 0"
echo "a selected cluster stays selected"
end two
kill $(cat viewers)
