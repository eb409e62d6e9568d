"""Derives the package's description and links from the repository's address, which `pyproject.toml` sets."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from hatchling.metadata.plugin.interface import MetadataHookInterface

_RELATIVE_LINK = re.compile(r"(!?)\[([^\]]*)\]\((?!https?:)([^)]+)\)")


def description(readme: str, repository: str, version: str) -> str:
    """Return the README without relative links, which lead nowhere on PyPI.

    Links point to the release's tag, so that they stay valid when pages move. Without a repository, a link becomes its
    text, and an image is left out.
    """

    def replace(link: re.Match[str]) -> str:
        is_image, text, path = link.groups()
        if not repository:
            return "" if is_image else text
        view = "raw" if is_image else "blob"
        target = f"README.md{path}" if path.startswith("#") else path
        return f"{is_image}[{text}]({repository}/{view}/v{version}/{target})"

    return _RELATIVE_LINK.sub(replace, readme)


def urls(repository: str, version: str) -> dict[str, str]:
    """Return the links that PyPI shows beside the description."""
    if not repository:
        return {}
    return {
        "Source": repository,
        "Documentation": f"{repository}/blob/v{version}/docs/README.md",
        "Changelog": f"{repository}/blob/v{version}/CHANGELOG.md",
        "Issues": f"{repository}/issues",
    }


class MetadataHook(MetadataHookInterface):
    """Provides the dynamic fields `readme` and `urls`."""

    def update(self, metadata: dict[str, Any]) -> None:
        """Add both to the table `project`."""
        repository = self.config["repository"].rstrip("/")
        if repository and not repository.startswith("https://"):
            raise ValueError(
                f"`repository` in pyproject.toml must start with https://, but is {repository!r}"
            )
        readme = Path(self.root, "README.md").read_text("utf-8")
        text = description(readme, repository, metadata["version"])
        metadata["readme"] = {"content-type": "text/markdown", "text": text}
        metadata["urls"] = urls(repository, metadata["version"])
