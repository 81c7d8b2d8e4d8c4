needs make
unset BASH_ENV MAKEFLAGS
# `builds STATUS RECIPE [ARG...]` loses the tool of a recipe.
builds() {
    rm -f target; printf "target:\n\t$2\nother:\n\ttouch other\n" >Makefile
    start make "${@:3}"; case=$*; lose; ends $1
}
deletes() { builds "$@"; [ ! -e target ] || fail "$case: the target is kept: $(cat said)"; }
completes() { builds 0 "$@"; [ "$(echo $(cat target))" = "1 2" ] || fail "$case: $(cat target said)"; }

deletes 2 'tool >$@' -k -j2 target other; says "/target may be incomplete"
[ -e other ] || fail "make -k has not continued"
deletes 2 'echo 0 >$@\n\ttool >>$@; echo 3 >>$@' SHELL=bash
deletes 2 'tool >part & wait; mv part $@'
deletes 2 'xargs tool </dev/null >$@; echo done'
echo 'tool >$1; echo done' >script
deletes 2 'sh script $@'
echo 'open STDOUT, ">", shift; exit !!system "tool"' >driver
deletes 143 'perl driver $@'
# It asks for the CPU time of its child just before it exits.
echo 'open STDOUT, ">", shift; fork or exec "tool"; syscall 61, -1, 0, 0, $usage = "\0" x 144; syscall 231, 1' >timer
deletes 143 'perl timer $@'
deletes 2 'while read line; do tool; done <Makefile >$@'
deletes 143 'tool >$@ || exit 1'
deletes 143 'echo $(shell tool) >$@'
printf 'inner:\n\ttool >$@\n' >inner.mk
deletes 143 'touch $@\n\t$(MAKE) -f inner.mk'
[ ! -e inner ] || fail "the inner target is kept"
# With -k, the other targets are built whatever runs the recipe. With -i, make would keep the target.
keeps_going() { rm -f other; deletes 2 "$1" -k target other; [ -e other ] || fail "$case: make -k has not continued"; }
keeps_going 'perl driver $@'
keeps_going 'perl timer $@'
keeps_going 'tool >$@ || exit 1'
keeps_going 'touch $@\n\t$(MAKE) -f inner.mk'
deletes 143 'tool >$@' -i
# gcc keeps its output if a pass is killed.
needs gcc
printf '#!/bin/sh\necho cut >target; exec tool\n' >pass; chmod +x pass; : >empty.c
deletes 143 'gcc -wrapper ./pass -c -o $@ empty.c'
keeps_going 'gcc -wrapper ./pass -c -o $@ empty.c'

completes 'tool >$@ || tool >$@' -k
completes 'tool >$@ || tool >$@'
completes "perl -e '1 while system q(tool >\$@)'; echo done"

needs ninja
for command in 'tool >$out' 'exec perl driver $out'; do
    rm -f target; printf 'rule run\n command = %s\nbuild target: run\n' "$command" >build.ninja
    start ninja; lose; until_ok has_ended
    ! wait $p && [ ! -e target ] || fail "ninja, $command: $(cat out said)"
done
