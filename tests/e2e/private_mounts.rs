//! A private directory (`mosrun -X`) is a mount, for root and for ordinary users.

use crate::support::scripts::{for_all_users, playground};

/// Runs `script` in an empty directory. `$user COMMAND` runs a command without privileges.
fn with_user(nodes: u32, script: &str) {
    let setup = r#"
        user=; [ $(id -u) != 0 ] || user="setpriv --reuid 4242 --regid 4242 --clear-groups"
        $user unshare -Urm true || skip "user namespaces"
        cd $MOSIX_ROOT; mkdir -m 777 job store; cd job
        configure() { echo "$*" >$MOSIX_ROOT/etc/mosix/private.conf; }
        configure C /none
        "#;
    for_all_users(nodes, &format!("{setup}{script}"));
}

#[test]
fn no_path_leads_to_the_public_directory() {
    with_user(
        1,
        r#"
        mkdir -m 777 dir dir/sub; mkdir -m 555 closed; echo public >dir/file; ln -s dir alias
        cat >work.sh <<'END'
set -e; job=$PWD; cd $1; rm -rf ./*; mkdir -p a/b; cp /bin/echo a/b; ln -s a/b link; mkfifo fifo
link/echo private >fifo & cat fifo >file; chmod 500 a/b a; cd $job; mosnative cat $1/file >result
END
        for as in "" "$user"; do
            for name in dir alias new/deep closed/new; do
                rm -rf result new
                $as mosrun -X $PWD/$name -X /scratch sh work.sh $name || fail "$as $name"
                [ "$(cat result)" = private -a ! -e $name/a ] || fail "$as $name: $(ls $name)"
                [ ! -e closed/new ] || rmdir closed/new
            done
            [ "$(cd dir; $as mosrun -X $PWD ls -a | xargs)" = ". .." ] || fail "started in it"
            (cd dir/sub; $as mosrun -X ${PWD%/*} true) 2>&1 | grep "hide the working" || fail "below it"
            configure O $MOSIX_ROOT/store 5
        done
        [ "$(cat dir/file)" = public ] || fail "the public file"
        until_ok sh -c '[ -z "$(ls ../store)" ]'
        "#,
    );
}

#[test]
fn the_program_does_not_start_without_its_mount() {
    playground(
        1,
        r#"
        needs_namespaces; cd $MOSIX_ROOT; touch file; ln -s /etc alias
        refuses() { why=$1; shift; ! "$@" touch ran 2>said && grep "$why" said && [ ! -e ran ] || fail "$*: $(cat said)"; }
        refuses "ot a directory" mosrun -X $PWD/file/x
        refuses "resolves to" mosrun -X $PWD/alias
        # A process whose user ID has no mapping cannot create a user namespace.
        refuses "unprivileged user namespaces" unshare -U mosrun -X /scratch
        "#,
    );
}

#[test]
fn a_job_in_its_private_directory_migrates_and_restarts() {
    with_user(
        2,
        r#"
        cat >work.sh <<'END'
echo ready; until [ -e $1/go ]; do :; done
read text <link; [ -L link -a -p fifo ] && echo $text $(pwd -P)
END
        $user sh -c 'exec mosrun -C $PWD/c -X /scratch sh -c "mkdir /scratch/in; cd /scratch/in; cp /bin/sh .
            echo kept >file; ln -s file link; mkfifo fifo; exec ./sh $PWD/work.sh $PWD" >out 2>&1' & p=$!
        until_ok grep ready out; move $p 2; move $p home; move $p 2
        mosmigrate --wait $p checkpoint || fail checkpoint
        kill -9 $p; wait $p; touch go
        $user mosrun -R c.1 && [ "$(xargs <out)" = "ready kept /scratch/in" ] || fail "$(cat out)"
        "#,
    );
}

#[test]
fn a_checkpoint_that_could_not_restart_is_refused() {
    with_user(
        1,
        r#"
        mkdir dir; idle='echo ready; exec sleep 1000'
        mosrun -C $PWD/dir/c -X $PWD/dir sh -c "$idle" >out & inside=$!
        mosrun -C $PWD/c -X $PWD/dir sh -c "$idle" >dir/out & hidden=$!
        all="$inside $hidden"; for p in $all; do until_ok grep -x sleep /proc/$p/comm; until_ok known $p; done
        refused $inside checkpoint "deleted with its private directory"
        refused $hidden checkpoint "hidden by a private directory"
        "#,
    );
}

#[test]
fn the_kernel_enforces_the_limit_without_interception() {
    with_user(
        1,
        r#"
        mkdir store; echo "O $PWD/store 3" >$MOSIX_ROOT/etc/mosix/private.conf; mossetpe
        out=$(mosrun --no-intercept -X /scratch sh -c 'stat -fc %T /scratch; head -c 4M /dev/zero >/scratch/f || wc -c </scratch/f')
        [ "$(echo $out)" = "tmpfs 3145728" ] || fail "$out"
        "#,
    );
}
