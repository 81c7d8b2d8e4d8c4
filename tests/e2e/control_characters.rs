//! Control characters in users' text do not reach the terminal.

use crate::support::scripts;

#[test]
fn listings_and_messages_are_printable() {
    scripts::playground(
        1,
        r#"
        name=$'a\e[2J\nb\xc3'; ln -s "$(command -v bash)" "$name"; mkfifo never
        mosrun "./$name" -c ': >begun; read <>never' & all=$!
        until_ok test -e begun; until_ok known $all
        mosps c >out; [ $(wc -l <out) = 2 ] && grep -qF 'a?[2J?b' out || fail "$(cat -v out)"
        { mosps --ron; mosrun "./no$name"; mosrun -R "no$name"; mosrun -I "no$name"; mosps "--$name"; mosctl "--$name"; mos "$name"; } >>out 2>&1
        ! grep -q $'\e' out || fail "$(cat -v out)"
        "#,
    );
}
