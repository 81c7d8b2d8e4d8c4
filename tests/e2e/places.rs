//! Programs that start remotely after the loader has mapped their libraries at home.

use crate::support::scripts;

/// What libraries do when they begin is done there. Whatever the loader has to say, it says as ever.
#[test]
fn a_program_goes_on_there_with_the_libraries_that_home_has_mapped() {
    scripts::playground(
        2,
        r#"
        cd $MOSIX_ROOT
        for n in $(seq 12); do
            echo "int many$n[3000] = {$n}, none$n[100]; long syscall(long, ...); static long where;
                __attribute__((constructor)) static void begin(void) { where = syscall(2, \"/proc/self/whereami\", 0); }
                long get$n(void) { return many$n[0] + none$n[0] + 1000 * (where == 2); }" | gcc -shared -fPIC -xc -o libpart$n.so - || fail gcc
        done
        echo "int printf(const char *, ...);
            $(seq -f 'long get%g(void);' 12) int main(void) { printf(\"%ld\\n\", 0 $(seq -f '+ get%g()' 12)); }" >main.c
        gcc -o main main.c -L. $(seq -f -lpart%g 12) -Wl,-rpath,$PWD || fail gcc
        echo 'int main(void) { return 9; }' | gcc -static -xc -o static - || fail gcc
        loader=/lib64/ld-linux-x86-64.so.2
        said=$(mosrun -L -2 sh -c "./main; ./main; $loader ./main; ./static; echo \$?" | xargs)
        [ "$said" = "12078 12078 12078 9" ] || fail "$said"
        rm libpart7.so; : >libpart9.so
        fails="for i in \$(seq 20); do ./main; echo \$?; done; ldd ./main | cut -d'(' -f1; $loader --version; LD_PRELOAD=./libpart9.so ./static; LD_PRELOAD=./no.so env true"
        sh -c "$fails" >here 2>&1; mosrun -L -2 sh -c "$fails" >there 2>&1
        grep -q 127 here && diff here there || fail "it fails in another way"
        "#,
    );
}

/// The loader waits for a library that is a pipe.
#[test]
fn a_program_is_not_lost_while_its_libraries_are_mapped() {
    scripts::playground(
        2,
        r#"
        cd $MOSIX_ROOT; mkfifo slow.so
        loads() { p=$(pgrep -P $root perl) && grep -q "^257 " /proc/$p/syscall; }
        begins() {
            mosrun -L -2 sh -c 'LD_PRELOAD=./slow.so perl -e "\$n = q(/proc/self/whereami); exit 3 + syscall 2, \$n, 0" & wait $!' 2>/dev/null & root=$!
            until_ok loads
        }
        ends() { wait $root; status=$?; [ $status = $1 ] || fail "$2: $status"; }
        begins; : >slow.so; ends 5 "left alone"
        begins; kill $p; ends 143 "terminated"
        begins; kill -9 $p; ends 137 "killed"
        begins; kill -STOP $p; is_stopped() { grep -qi "^State:.t" /proc/$p/status; }; until_ok is_stopped
        kill -CONT $p; until_ok loads; : >slow.so; ends 5 "stopped"
        begins; warden=$(awk '/^TracerPid/ { print $2 }' /proc/$p/status); kill -9 $warden
        until_ok grep -q "^TracerPid:.0" /proc/$p/status; until_ok loads; : >slow.so; ends 3 "without its warden"
        "#,
    );
}
