//! A remote process never sees outdated contents of a mapped file.

use crate::support::{compile, scripts};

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
        dir=$(mktemp -d); trap 'rm -r $dir' EXIT; cd $dir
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
