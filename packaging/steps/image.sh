# The container image, for this host's architecture. Its base comes from Debian's package archive instead of a registry.

build_image() {
    local top=$work/image
    local buildah=(unshare --mount buildah --root "$top/storage" --runroot "$top/run") # no mount outlives a command
    local build=("${buildah[@]}" build --pull-never --isolation chroot --format docker --timestamp "$SOURCE_DATE_EPOCH")
    mkdir -p "$top/base"
    # mmdebstrap copies two files from this host.
    # shellcheck disable=SC2016
    run_with_progress "creating the base image" unshare --mount mmdebstrap --variant=apt \
        --customize-hook='rm -f "$1/etc/hostname" "$1/etc/resolv.conf"' \
        --customize-hook='rm -r "$1"/usr/share/info/* "$1"/usr/share/locale/*' bookworm "$top/base/root.tar"
    printf 'FROM scratch\nADD root.tar /\n' >"$top/base/Containerfile"
    run_with_progress "importing the base image" "${build[@]}" --tag base "$top/base"
    run_with_progress "building the image" "${build[@]}" --from localhost/base --tag relevo --build-arg SOURCE_DATE_EPOCH \
        --label "org.opencontainers.image.version=$version" --file "$PWD/examples/container/Containerfile" "$work/dist"
    run_with_progress "exporting the image" "${buildah[@]}" push --disable-compression=false relevo "dir:$top/export"
    "$python" packaging/oci_archive.py "$top/export" "localhost/relevo:${version/+/-}" \
        "$work/dist/relevo-$version-$native.oci.tar"
}
