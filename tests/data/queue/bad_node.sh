unshare -m true || skip "mount namespaces"
mkdir -p shared/project; stop_mosd 2
start_mosd 2 unshare -m sh -c 'mount -t tmpfs none shared && exec "$@"' sh
mosbatch -q -2 true; cd shared/project
mosbatch -q -1 sh -c ': >up; until [ -e go ]; do sleep 0.1; done' & until_ok test -e up
for n in 1 2 3; do echo $n | mosbatch -q -i cat >>out & done
until_ok says "node $(address 2) could not start.*project" mosctl doctor
: >go; mosq wait --check; same "$? $(sort out)" "0 1 2 3"
