//! A remote process never sees outdated contents of a mapped file.

use crate::support::{compile, random, scripts};

/// Runs `turns.c` natively and on three nodes, and then `copies.c`, in a directory `work` that
/// `wrapper` may mount. The wrapper runs its arguments.
fn comparison(wrapper: &str) -> String {
    let [turns, copies] =
        ["files/turns.c", "files/copies.c"].map(|it| compile::gcc(it, &["-static"]));
    let (turns, copies, seed) = (turns.display(), copies.display(), random::seed());
    format!(
        r#"
        dir=$(mktemp -d); trap 'rm -rf $dir' EXIT; cd $dir
        cp '{turns}' '{copies}' .; mkdir work lower upper scratch; chmod -R a+rwX .
        {wrapper} sh -ec 'cd work; ulimit -n 128
            ../turns {seed} 80 >../native 2>/dev/null
            mosrun ../turns {seed} 80 >../remote 2>../errors
            mosrun ../copies' || fail "status $?: $(cat errors)"
        diff native remote || fail "the traces differ"
        grep -q '^3 kinds' errors || fail "$(cat errors)"
        "#
    )
}

const OVERLAY: &str = "-t overlay -o lowerdir=lower,upperdir=upper,workdir=scratch";
/// A root mosd would hide leases from nonblocking opens, so the user has a cluster of their own.
const AS_USER: &str = "setpriv --reuid 65534 --regid 65534 --clear-groups \
    env -i PATH=$PATH HOME=$dir mos playground -n 3 --no-balance --";

fn compare_as_user_on(filesystem: &str) {
    let mount = format!("mount {filesystem} none work");
    let wrapper = format!(
        r#"needs setpriv; unshare -m {mount} || skip "{mount}"
        unshare -m sh -c '{mount} && exec "$@"' - {AS_USER}"#
    );
    scripts::as_root(1, &comparison(&wrapper));
}

#[test]
fn mappings_behave_natively() {
    scripts::playground(3, &comparison(""));
}

#[test]
fn an_ordinary_users_mappings_behave_natively_on_overlayfs() {
    compare_as_user_on(OVERLAY);
}

#[test]
fn an_ordinary_users_mappings_behave_natively_on_tmpfs() {
    compare_as_user_on("-t tmpfs");
}

#[test]
fn images_with_equal_timestamps_are_cached_separately() {
    scripts::as_root(
        2,
        r#"
        needs mksquashfs gcc
        cd $MOSIX_ROOT; mkdir app v1 v2
        echo 'const char pad[99999] = {1}; int main() { puts("version 1"); }' |
            gcc -include stdio.h -xc -o v1/prog - || fail gcc
        cp v1/prog v2; sed -i 's/version 1/version 2/' v2/prog
        for v in 1 2; do SOURCE_DATE_EPOCH=1 mksquashfs v$v $v.img -quiet -no-progress; done
        unshare -m mount -o loop,ro 1.img app || skip "loop devices and SquashFS"
        is_detached() { [ -z "$(losetup -j 1.img)" ]; }
        for v in 1 2; do
            until_ok is_detached
            # The file is mapped before a migration, by a remote exec, and by a remote mmap.
            out=$(unshare -m sh -c "mount -o loop,ro $v.img app
                mosrun -L -2 sh -c 'app/prog; /lib64/ld-linux-x86-64.so.2 app/prog'
                for i in 1 2 3; do mosrun -L -2 app/prog; done" | uniq -c | xargs)
            [ "$out" = "5 version $v" ] || fail "image $v: $out"
        done
        "#,
    );
}

#[test]
fn writes_to_another_users_file_are_seen() {
    let script = r#"
        needs setpriv
        # On tmpfs, a store does not show in the file's status.
        dir=$(mktemp -d); trap 'umount -l $dir; rmdir $dir' EXIT
        mount -t tmpfs none $dir || skip tmpfs; cd $dir
        cp "$view" view; echo old >data; chmod 755 . view; chmod 644 data; mkfifo in
        setpriv --reuid 65534 --regid 65534 --clear-groups mosrun -L -2 ./view data <in >out &
        p=$!; exec 3>in
        echo >&3; until_ok grep old out
        echo new 1<>data; echo >&3; until_ok grep new out
        mosps -A | grep -Eq "^ *$p +[^ ]+ +2 " || fail "its accesses were not forwarded"
        chmod a-w data; move $p home; move $p 2
        exec 3>&-; wait $p || fail "status $?"
    "#;
    let view = compile::gcc("files/view.c", &[]);
    scripts::as_root(2, &format!("view='{}'{script}", view.display()));
}

#[test]
fn another_users_file_is_copied_until_it_changes() {
    let script = r#"
        needs setpriv
        dir=$(mktemp -d); trap 'rm -r $dir' EXIT; cd $dir
        [ $(stat -fc %T .) != tmpfs ] || skip "a temporary directory on a disk"
        cp "$view" view; chmod 755 . view
        python3 "$driver" || fail "status $?"
    "#;
    let view = compile::gcc("files/view.c", &[]);
    let driver = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/files/colleague.py");
    scripts::as_root(
        2,
        &format!("view='{}' driver='{driver}'{script}", view.display()),
    );
}

#[test]
fn a_lease_hinders_neither_a_command_nor_the_writer_of_a_stopped_job() {
    scripts::playground(2, include_str!("../data/files/leases.sh"));
}
