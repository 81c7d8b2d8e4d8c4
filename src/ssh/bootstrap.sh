# Runs on the target with the arguments BUILD SIZE ARG..., and executes that build of mos.
# Variables have a prefix because assigning to an exported one would change the environment.
mos_name=mos-$1 mos_size=$2
shift 2

say() { echo "mos-bootstrap: $*"; }
owned() { [ -O "$1" ] && [ ! -h "$1" ]; }
# "test -x" also fails on a noexec mount.
usable() { owned "$1" && [ -x "$1" ] && [ $(wc -c <"$1") = "$mos_size" ]; }
cached() { owned "$1" && usable "$1/$mos_name"; }

# Receives the binary into the directory $1, which other machines may be writing to as well.
receive() (
    umask 077
    mkdir -p "$1" && owned "$1" && chmod 700 "$1" && new=$(mktemp "$1/mos-new.XXXXXX") || exit
    trap 'rm -f "$new"; rmdir "$1" "${1%/bin}"' EXIT
    trap 'exit 1' HUP PIPE TERM
    chmod 700 "$new" && [ -x "$new" ] || exit
    find "$1" -name 'mos-*' -type f -atime +30 -exec rm -f {} +
    say send
    # If the disk is full, discard the rest so that the next directory can be tried.
    head -c "$mos_size" | { cat >"$new" || { rm "$new"; cat >/dev/null; }; }
    usable "$new" && "$new" --version >/dev/null || exit
    # Keep a good copy: on NFS, replacing it would kill its processes on other machines.
    ln "$new" "$1/$mos_name" || cached "$1" || mv -f "$new" "$1/$mos_name"
)

for mos_step in cached receive; do
    for mos_dir in "${XDG_CACHE_HOME:-$HOME/.cache}/mos/bin" "/var/tmp/mos-bin-$LOGNAME" \
        "/tmp/mos-bin-$LOGNAME" ${XDG_RUNTIME_DIR:+"$XDG_RUNTIME_DIR/mos-bin"} \
        "/dev/shm/mos-bin-$LOGNAME"; do
        if $mos_step "$mos_dir" 2>/dev/null; then
            # A shared home may hold a copy that this machine cannot run.
            [ "$(uname -sm)" = "Linux x86_64" ] || break
            say ready
            exec "$mos_dir/$mos_name" "$@"
        fi
    done
    if [ "$(uname -sm)" != "Linux x86_64" ]; then
        say "mos needs Linux on x86-64, but this host runs $(uname -sm)"
        exit 1
    fi
done
say "cannot store the mos binary: ~/.cache, /var/tmp, /tmp and /dev/shm are full, read-only or" \
    "noexec; set XDG_CACHE_HOME on the host to a directory that allows execution"
exit 1
