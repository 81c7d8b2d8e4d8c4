# make ignores the death of the recipe. It must still delete the target, and build nothing from it.
needs make
unset BASH_ENV MAKEFLAGS
builds() {
    rm -f target later other; printf "later: target\n\ttouch later\nother:\n\ttouch other\n$1\n" >Makefile
    start make "${@:2}"; case=$*; lose; until_ok has_ended; wait $p; status=$?
}
deletes() {
    builds "$@"
    [ $status != 0 ] && [ ! -e target ] && [ ! -e later ] || fail "$case: status $status: $(ls; cat said)"
}
stops() { deletes "$@"; says "ignores the failure of a recipe"; }

stops 'target:\n\t-tool >$@'
stops 'target:\n\t-@exec tool >$@\n\techo "*** done"' -k
stops '.IGNORE: target\ntarget:\n\ttool >$@ || exit 1' -k -s
stops 'target:\n\t-echo "make: *** [target] Error 1"; tool >$@' -s -j2 -O
echo 'target: ; -tool >$@' >inner.mk
stops 'target:\n\t$(MAKE) -f inner.mk' -k later other; [ -e other ] || fail "the outer make -k has not continued"

builds 'target:\n\t-tool >$@ || tool >$@\n\t-false'
[ $status = 0 ] && [ "$(echo $(cat target))" = "1 2" ] || fail "$case: status $status: $(cat said)"
# Errors that are not ignored leave make -k running, also in a pipeline and without a file.
for rule in 'target:\n\ttool | cat >$@' 'target:\n\techo `tool` >$@' '.PHONY: target\ntarget:\n\ttool'; do
    deletes "$rule" -k -j1 later other
    [ $status = 2 ] && [ -e other ] || fail "$case: make -k has not continued: $(cat said)"
done

# A make on another node cannot be observed.
rm -f target; printf 'target:\n\t-tool >$@\n' >Makefile
start -3 make; until_ok test -e waiting; at_node $p 3 || fail "make is not remote"
touch lost; kill -9 $(pgrep -f '^mos-host' -P $(cat ../node-2/etc/mosix/var/mosd.pid))
until_ok has_ended
! wait $p && [ ! -e target ] || fail "a remote make has kept the target: $(cat said)"
