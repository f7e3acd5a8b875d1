# The software bill of materials (SBOM) of Relevo's Python packages in the CycloneDX format, and the list of their licences.

build_sbom() {
    local sbom
    sbom=$work/dist/$(basename "$work"/dist/*.whl .whl).cdx.json
    run_with_progress "installing the locked SBOM tools" install_locked packaging/locked/sbom.txt
    "$python" -m venv --without-pip "$work/program"
    printf '%s\n' "$work/libraries-$native" "$work/wheel" >"$(echo "$work"/program/lib/*/site-packages)/relevo.pth"
    sed "s/^dynamic = .*/version = \"$version\"/" pyproject.toml >"$work/pyproject.toml"
    run_with_progress "generating the SBOM" "$work/build/bin/cyclonedx-py" environment --pyproject "$work/pyproject.toml" \
        --output-reproducible --spec-version 1.6 --output-format JSON --output-file "$sbom" "$work/program/bin/python"
    "$python" packaging/check_sbom.py "$sbom" packaging/locked/program.txt >"$work/dist/LICENCES"
}
