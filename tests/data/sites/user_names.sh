# Users and groups whom only the name service knows. A script stands in for getent.
cd "$MOSIX_ROOT"; mkdir nss
cat >nss/getent <<END
#!/bin/sh
echo "\$*" >>$PWD/queries
case \$* in
"passwd Remote" | "passwd 54321") echo remote:x:54321:54322::/: ;;
"group staffers") echo staffers:x:54322: ;;
*) exit 2 ;;
esac
END
chmod +x nss/getent; PATH=$PWD/nss:$PATH
mosps -U Remote >/dev/null || fail "the user is unknown"
mosps -U absent 2>&1 | grep -q 'user "absent" not found' || fail "any name is accepted"

"$conf/mosix.init" restart
printf 'privileged Remote\nurgent 1\n' >etc/mosix/queue.conf
mosctl doctor || fail "queue.conf is rejected"

[ "$(id -u)" = 0 ] || skip root
needs setpriv
chmod 711 ..
as="setpriv --reuid 54321 --regid 54322 --clear-groups"
for _ in 1 2; do $as mosrun sleep 1000 & all="$all $!"; done
lists_both() { [ "$(mosps -f "$@" | grep -c '^ *remote .*sleep')" = 2 ]; }
until_ok lists_both -U Remote
: >queries
lists_both -G staffers || fail "selection by group"
[ -z "$(sort queries | uniq -d)" ] || fail "repeated queries: $(cat queries)"
until_ok $as mosrun -q0 true
