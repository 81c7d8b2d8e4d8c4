//! The usage history of `mosrun -b` and searches of `PATH`.

use crate::support::scripts;

#[test]
fn only_the_file_that_is_executed_is_recorded() {
    scripts::playground(
        1,
        r#"
        cd $MOSIX_ROOT; mkdir -p plain directory/tool good; : >plain/tool; ln -s /bin/sh good/tool
        mosrun -b sh -c 'for dir in $PWD/missing plain directory missing:good; do env PATH=$dir tool -c :; done'
        until_ok grep -q good/tool $MOS_PROGRAMS
        [ $(mosctl programs | grep -c '/tool\b') = 1 ] || fail "$(mosctl programs)"
        "#,
    );
}
