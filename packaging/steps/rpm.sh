# The RPM, for this host's architecture.

build_rpm() {
    local top=$work/rpm root=$work/rpm/tree
    assemble_tree "$native" "$root"
    install -D -m 644 -t "$root/usr/share/licenses/relevo" LICENSE
    basename -s .dist-info "$root"/usr/lib/relevo/lib/*/site-packages/*.dist-info \
        | sed -E '/^relevo-/d; s/(.*)-(.*)/Provides: bundled(python3dist(\L\1)) = \2/; y/_/-/' >"$top/bundled"
    find "$root" -exec touch -h -d "@$SOURCE_DATE_EPOCH" {} +
    # HOME is replaced, so that the user's ~/.rpmmacros does not apply.
    run_with_progress "building the RPM" env HOME="$top" rpmbuild -bb --define "_topdir $top" \
        --define "package_version $package_version" --define "pythons $(seq -s ' ' -f python3.%g "$newest" -1 11)" \
        packaging/rpm/relevo.spec
    mv "$top"/RPMS/*/*.rpm "$work/dist/"
}
