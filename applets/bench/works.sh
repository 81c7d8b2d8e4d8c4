# The work of `mos bench jobs`, in the current directory: `prepare_NAME COUNT` makes its files, if it has any, and `NAME COUNT` does it.
# $SPIN is a program that computes, for a millisecond if its argument is $ROUNDS.
set -e

again() {
    left=$1
    shift
    while [ $((left -= 1)) -ge 0 ]; do "$@"; done
}

long() { seq "$1" | xargs -P4 -I{} "$SPIN" $((300 * ROUNDS)); }
short() { seq "$1" | xargs -P4 -I{} "$SPIN" $((50 * ROUNDS)); }
parallel() { seq "$1" | command parallel --will-cite -j4 -N0 "$SPIN" $((50 * ROUNDS)); }
nothing() { again "$1" /bin/true; }

prepare_scripts() { echo 'for _ in $(seq $1); do "$SPIN" $((100 * ROUNDS)); done' >script.sh; }
scripts() { seq 8 | xargs -P8 -I{} sh script.sh $((($1 + 7) / 8)); }

prepare_whole() { echo 'for _ in $(seq 25); do "$SPIN" $((20 * ROUNDS)); done' >script.sh; }
whole() { seq "$1" | xargs -P4 -I{} sh script.sh; }

# Milliseconds that a command takes: the middle one of three times, as a machine may be slow for a moment.
takes() {
    for _ in 1 2 3; do
        begun=$(date +%s%N)
        "$@" >/dev/null
        echo $((($(date +%s%N) - begun) / 1000000 + 1))
    done | sort -n | sed -n 2p
}

c_source() {
    printf '#include <%s.h>\n' stdio stdlib string
    seq "$1" | sed 's/.*/int f&(int*a,int n){int s=&;for(int i=0;i<n;i++){s+=a[i]*&;if(s%2)s^=a[i*7%n];a[i]=s%(&+3);}return s;}/'
}

# Files that take 0.2 to 1 s on this machine.
c_files() {
    c_source 100 >sample.c
    gcc -E sample.c >/dev/null
    hundred=$(takes gcc -O2 -c sample.c)
    for n in $(seq "$1"); do c_source $(((200 + n * 17 % 41 * 20) * 100 / hundred + 1)) >"f$n.c"; done
}

prepare_make() {
    c_files "$1"
    printf '%%.o: %%.c\n\t$(BY) gcc -O2 -c $< -o $@\n' >Makefile
}
make() { rm -f ./*.o && command make -s -j4 $(seq -f f%g.o "$1"); }

prepare_ninja() {
    c_files "$1"
    printf 'rule cc\n  command = gcc -O2 -c $in -o $out\n' >build.ninja
    seq "$1" | sed 's/.*/build f&.o: cc f&.c/' >>build.ninja
}
ninja() { rm -f ./*.o && command ninja -j4 $(seq -f f%g.o "$1"); }

prepare_cargo() {
    printf '[workspace]\nresolver = "2"\nmembers = ["part*"]\n' >Cargo.toml
    for n in $(seq "$1"); do
        mkdir -p "part$n/src"
        printf '[package]\nname = "part%s"\nversion = "0.1.0"\nedition = "2021"\n' "$n" >"part$n/Cargo.toml"
        seq 8 | sed 's/.*/pub fn f&(mut v: Vec<u64>) -> String { v.sort_by_key(|x| x % (& + 1)); format!("{v:?}") }/' >"part$n/src/lib.rs"
    done
}
cargo() { rm -rf target && command cargo build -q --offline --release --target-dir target -j4 $(seq -f -ppart%g "$1"); }

# As workflow engines do: each step is a shell in a directory of its own, and needs the file of the step before.
prepare_workflow() {
    cat >workflow.py <<'END'
import concurrent.futures, os, subprocess, sys
def sample(n):
    before = os.devnull
    for step, milliseconds in ("trim", 100), ("align", 300), ("count", 100), ("report", 50):
        where = os.path.abspath(f"steps/{n}/{step}")
        os.makedirs(where, exist_ok=True)
        line = f'set -e; cat "$0" >out.part; "$SPIN" $(({milliseconds} * ROUNDS)) >>out.part; mv out.part out'
        subprocess.run(["bash", "-c", line, before], cwd=where, check=True)
        before = where + "/out"
    return open(before).read()
print(*concurrent.futures.ThreadPoolExecutor(4).map(sample, range(0, int(sys.argv[1]), 4)))
END
}
workflow() { python3 workflow.py "$1"; }

prepare_r() {
    task='task <- function(n, steps) { s <- n; for (i in seq_len(steps)) s <- (s * 31 + i) %% 1000003; s }'
    steps=$(Rscript -e "$task" -e 'x <- task(1, 9); cat(round(5e5 / system.time(task(1, 5e6))[[3]]))')
    echo "$task; cat(unlist(parallel::mclapply(seq_len(commandArgs(TRUE)), task, $steps, mc.cores = 4)))" >tasks.r
}
r() { Rscript tasks.r "$1"; }

prepare_perl() {
    task='sub task { my ($s, $steps) = @_; $s = ($s * 31 + $_) % 1000003 for 1 .. $steps; $s }'
    steps=$((500000000 / $(takes command perl -e "$task task(1, 5e6)")))
    cat >tasks.pl <<END
use Parallel::ForkManager;
$task
my (\$all, \$sum) = Parallel::ForkManager->new(4);
\$all->set_waitpid_blocking_sleep(0);
\$all->run_on_finish(sub { \$sum += \$_[5][0] });
\$all->start or \$all->finish(0, [task(\$_, $steps)]) for 1 .. shift;
\$all->wait_all_children;
print "\$sum\n";
END
}
perl() { command perl tasks.pl "$1"; }

# The other CPU is a server's, as it is another node's with mos.
prepare_distcc() { prepare_make "$1"; }
distcc() {
    [ -n "$SERVER_CPU" ] || { make "$1"; return; }
    port=$((20000 + $$ % 10000))
    taskset -c "$SERVER_CPU" distccd --daemon --no-detach --listen 127.0.0.1 --allow 127.0.0.1 --port $port --nice 0 --jobs 2 --log-stderr 2>server.log &
    trap 'kill $!' EXIT
    until grep -q " 0100007F:$(printf %04X $port) 00000000:0000 0A" /proc/net/tcp; do kill -0 $!; done
    export BY=distcc DISTCC_DIR="$PWD" DISTCC_FALLBACK=0 DISTCC_HOSTS="localhost/2 127.0.0.1:$port/2"
    make "$1"
}

prepare_configure() {
    {
        echo 'AC_INIT([small], [1])'
        echo AC_PROG_CC
        [ "$1" = 1 ] || echo 'AC_CHECK_HEADERS([fcntl.h limits.h sys/time.h]) AC_CHECK_FUNCS([memset strdup strlcpy]) AC_CHECK_LIB([m], [cos])'
        echo 'AC_CONFIG_FILES([Makefile])'
        echo AC_OUTPUT
    } >configure.ac
    echo 'CC = @CC@ @DEFS@ @LIBS@' >Makefile.in
    autoconf
}
configure() { ./configure; }

prepare_text() { seq -f 'number %.0f of many' 99999999 | head -c "$1"000000 | gzip -1 >text.gz; }

# `mpi LIBRARY ARGUMENT...` runs mpi.c, which talks by TCP and shares no memory.
mpi() {
    library=$1
    shift
    export PMIX_MCA_gds=hash OMPI_MCA_btl=self,tcp OMPI_MCA_btl_tcp_if_include=lo OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1
    export OMPI_MCA_hwloc_base_binding_policy=none OMPI_MCA_rmaps_base_oversubscribe=1 OMPI_MCA_mpi_yield_when_idle=0
    export MPIR_CVAR_NOLOCAL=1 UCX_TLS=self,tcp UCX_NET_DEVICES=lo
    [ -e mpi ] || "mpicc.$library" -O1 -o mpi mpi.c
    rm -f told
    "mpirun.$library" -np 2 ./mpi "$@" >&2 || :
    cat told
}

libraries() { again "$1" blastp -version; }

# Does a work for each count that it reads, and says when it is ready.
asked() { while echo 1 && read -r count && [ "$count" != end ]; do "$1" "$count" </dev/null >out; done; }

case $1 in prepare_*) command -v "$1" >/dev/null || exit 0 ;; esac
"$@"
