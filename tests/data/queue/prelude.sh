# Shared by the scripts in this directory, which run on two nodes of one CPU and 1000 MB.
exec </dev/null; unset OMP_NUM_THREADS
etc() { echo $MOS_PLAYGROUND/node-$1/etc/mosix; }
same() { [ "$(echo $1)" = "$2" ] || fail "line ${BASH_LINENO[0]}: got '$1', expected '$2'"; }
says() { "${@:2}" 2>&1 | grep -q -e "$1"; }
result() { mosq history $1 | awk '{ print $10 }'; }
gone() { ! [ -e /proc/$1/cwd ]; }
stop_mosd() { local pid=$(cat $(etc $1)/var/mosd.pid); kill -9 $pid; until_ok gone $pid; }
start_mosd() { mos at $1 "${@:2}" mosd -f --cpus 1 --no-balance 2>>log & all="$all $!"; until_ok mos at $1 mosctl status; }
until_ok mosbatch -j2 true
