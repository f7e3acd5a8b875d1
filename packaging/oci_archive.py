"""Packs an image that Buildah has exported to a directory into a reproducible OCI image archive.

``python packaging/oci_archive.py DIRECTORY NAME:TAG ARCHIVE``

Buildah's own OCI archive contains the current time, and drops the health check, which only Docker's manifest type defines. This
archive keeps that type inside the OCI image layout. It also has the ``manifest.json`` that ``docker load`` reads.
"""

from __future__ import annotations

import hashlib
import io
import json
import sys
import tarfile
from pathlib import Path
from typing import Any


def blob_path(descriptor: dict[str, Any]) -> str:
    return f"blobs/{descriptor['digest'].replace(':', '/')}"


def without_build_ids(config: dict[str, Any]) -> dict[str, Any]:
    """Return an image configuration without the random identifiers of the containers in which the image was built."""
    kept = {key: value for key, value in config.items() if key not in ("container", "container_config", "parent")}
    return kept | {"config": config["config"] | {"Hostname": ""}}


def members(directory: Path, name: str) -> dict[str, bytes]:
    """Return the content of each file of the archive."""
    blobs = {f"blobs/sha256/{file.name}": file.read_bytes() for file in sorted(directory.glob("?" * 64))}

    def add_blob(media_type: str, document: dict[str, Any]) -> dict[str, Any]:
        content = json.dumps(document).encode()
        descriptor = {"mediaType": media_type, "size": len(content), "digest": f"sha256:{hashlib.sha256(content).hexdigest()}"}
        blobs[blob_path(descriptor)] = content
        return descriptor

    manifest = json.loads((directory / "manifest.json").read_bytes())
    config = add_blob(manifest["config"]["mediaType"], without_build_ids(json.loads(blobs.pop(blob_path(manifest["config"])))))
    image = add_blob(manifest["mediaType"], manifest | {"config": config})
    image["annotations"] = {"org.opencontainers.image.ref.name": name, "io.containerd.image.name": name}
    documents = {
        "oci-layout": {"imageLayoutVersion": "1.0.0"},
        "index.json": {"schemaVersion": 2, "manifests": [image]},
        "manifest.json": [{"Config": blob_path(config), "RepoTags": [name], "Layers": list(map(blob_path, manifest["layers"]))}],
    }
    return {path: json.dumps(document).encode() for path, document in documents.items()} | blobs


def main(directory: str, name: str, archive: str) -> None:
    with tarfile.open(archive, "w") as tar:
        for path, content in members(Path(directory), name).items():
            member = tarfile.TarInfo(path)
            member.size = len(content)
            tar.addfile(member, io.BytesIO(content))


if __name__ == "__main__":
    main(*sys.argv[1:])
