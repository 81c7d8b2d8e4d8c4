# The sample login hook, read by both shells as it is in /etc/profile.d.
needs script
interpreter=$(python)
export HOME=$MOSIX_ROOT/home TMPDIR=$MOSIX_ROOT/tmp; mkdir $HOME $TMPDIR; cd
: >.mosix-login
echo ". $conf/login.sh; exit 99" >login
echo ". $conf/login.sh" >profile
cat >shared.py <<'END'
import multiprocessing, sqlite3, sys
db = sqlite3.connect("db")
db.execute("pragma journal_mode=wal")
db.execute("create table t(a)")
sys.exit(multiprocessing.get_context("fork").Pool(1).map(abs, [-7])[0])
END
# These shells skip this machine's /etc/profile.
printf '#!/bin/sh\nENV=$HOME/profile exec sh -i\n' >sh
printf '#!/bin/sh\nexec bash --rcfile $HOME/profile -i\n' >bash
chmod +x sh bash
# login STATUS LINE...: status 99 means that the normal shell took over.
login() {
    said=$(printf '%s\n' "${@:2}" |
        SHELL=/bin/sh script -qec "SHELL=$HOME/$shell ${shell/missing/sh} login" /dev/null)
    [ $? = $1 ] || fail "$shell: $*: $said"
}
for shell in sh bash; do
    login 127 ./mistyped exit
    login 137 'sh -c "kill -9 \$\$"' exit
    login 99 mosix_plain
    login 99 'exit 127'
    login 127 '(exit 127)' exit
    login 99 'kill -9 $$'
done
shell=sh login 7 "$interpreter -S shared.py; exit"
shell=missing login 99
rmdir $TMPDIR || fail "temporary files are left"
