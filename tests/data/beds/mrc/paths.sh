# Overlapping exports, hard links and symbolic links.
. "${scenario%/*}/common.sh"
target 2
for user in $users; do
    work "$user"
    as "$user" sh -c 'mkdir -p a/b other; echo data >a/b/f; ln a/b/f other/link'
    for tool in cp mv; do
        expect 1 "*same file*" mrc -r .=/in -d a=/out host2 $tool /in/a/b/f /out/b/
        expect 1 "*same file*" mrc -d a=/one -d a=/two host2 $tool /one/b/f /two/b/
    done
    expect 1 "1?touch*Read-only*" mrc -r .=/x -d a=/y -d a/b=/z host2 sh -c '
        stat -c %d:%i /x/a/b/f /y/b/f /z/f | uniq | wc -l; touch /y/b/f /x/a/b/f'
    expect 1 "*busy*" mrc -r a=/in -d other=/out host2 cp /in/b/f /out/link
    expect 255 "*do not overlap*" mrc --no-namespace -r .=/in -d a=/out host2 true
    mkdir other/bound; mount -n --bind a/b other/bound
    for export in other=/out other/bound=/out/bound; do
        expect 2 "*through the mount*" mrc -d a=/in -d $export host2 mv /in/b/f /out/bound/
    done
    umount -n other/bound; rmdir other/bound
    expect 0 data cat a/b/f

    top=$PWD
    ln -s work/a ../project
    as "$user" ssh host2 'mkdir -p project/b real; echo old >project/b/f; ln -s real same'
    cd ../project
    for exports in "" "-d $PWD" "-r b" "-d $top" "-r $PWD -d b"; do
        expect 0 "data?data" mrc $exports host2 cat "$PWD/b/f" "$top/a/b/f"
    done
    expect 0 link mrc -d . -d "$top/other=$PWD/b" host2 ls "$PWD/b"
    expect 255 "*would hide*" mrc -d "b=${top%/*}/real" -d "$top/other=${top%/*}/same" host2 true
    is_clean 2
done
