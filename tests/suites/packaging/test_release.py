"""Runs the steps of .github/workflows/release.yml in a tagged copy of the repository.

docker/package, Docker, the registry and gh are real, and GitHub's API is a stand-in. Only this machine's
architecture can be built, so the other one gets renamed copies of the packages and a placeholder image.
"""

import hashlib
import io
import json
import os
import platform
import shutil
import subprocess
import tarfile
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from github_api import REPOSITORY, GitHub, serve
from support import ACTOR, PROGRAMS, ROOT, TOKEN, attempt, log_in, remove_images, run, tool, unique_name

VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
TAG = f"v{VERSION}"
MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}
NATIVE, FOREIGN = sorted(MACHINES, key=lambda architecture: MACHINES[architecture] != platform.machine())
CHANGES = "### Added\n\n- [A page](docs/use/locks.md#wait), [a heading](#older) and [a site](https://example.com/a)."
CHANGELOG = f"# Changelog\n\n## {VERSION} (2027-01-31)\n\n{CHANGES}\n\n## 0.0.1 (2026-01-01)\n\n- An older change.\n"
CLIENT = "shared/python/src/dsync_client/__init__.py"


def copy_files(names: list[str], folder: Path) -> None:
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, folder / name, follow_symlinks=False)
    (folder / "CHANGELOG.md").write_text(CHANGELOG)


def checksums(files: dict[str, bytes]) -> str:
    return "".join(f"{hashlib.sha256(content).hexdigest()}  {name}\n" for name, content in sorted(files.items()))


@pytest.fixture(scope="module")
def checkout(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("checkout")
    names = run("git", "-C", ROOT, "ls-files", "--cached", "--others", "--exclude-standard").splitlines()
    copy_files([name for name in names if (ROOT / name).is_file()], folder)
    git = ("git", "-C", str(folder), "-c", "user.name=test", "-c", "user.email=test@localhost")
    run(*git, "init")
    run(*git, "commit", "--allow-empty", "--no-gpg-sign", "--message=release")
    run(*git, "tag", "--no-sign", TAG)
    return folder


def tar_of(files: dict[str, bytes]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    return buffer.getvalue()


def save_placeholder_image(folder: Path, architecture: str) -> None:
    """Writes a new image under the name of the foreign one, in the format of `docker save`.

    `docker import --platform` would be shorter, but Docker 20.10 ignores the architecture.
    """
    layer = tar_of({unique_name(): b""})
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
    config = {"os": "linux", "architecture": architecture, "config": {}, "rootfs": rootfs}
    manifest = [{"Config": "config.json", "RepoTags": [f"dsync-release:{VERSION}-{FOREIGN}"], "Layers": ["layer.tar"]}]
    files = {"layer.tar": layer, "config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()}
    (folder / "image.tar").write_bytes(tar_of(files))


@pytest.fixture(scope="module")
def built(checkout: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A folder with what the jobs of each architecture upload."""
    folder = tmp_path_factory.mktemp("built")
    run(checkout / "docker/package", folder / NATIVE, PROGRAMS)
    files = {
        file.name.replace(NATIVE, FOREIGN).replace(MACHINES[NATIVE], MACHINES[FOREIGN]): file.read_bytes() + b"foreign"
        for file in (folder / NATIVE).glob("dsync*")
    }
    (folder / FOREIGN).mkdir()
    for name, content in files.items():
        (folder / FOREIGN / name).write_bytes(content)
    (folder / FOREIGN / "SHA256SUMS").write_text(checksums(files))
    save_placeholder_image(folder / FOREIGN, FOREIGN)
    run(checkout / "docker/release", "image", TAG, folder / NATIVE)
    yield folder
    shutil.rmtree(folder)


@dataclass
class Publisher:
    """The job that publishes, with its own copy of the artifacts, an empty registry and no release."""

    script: Path
    artifacts: Path
    registry: str
    github: GitHub
    env: dict[str, str]
    login: dict[str, str]

    @property
    def image(self) -> str:
        return f"{self.registry}/some-team/dsync:{VERSION}"

    def publish(self) -> subprocess.CompletedProcess[str]:
        return attempt(self.script, "publish", TAG, *sorted(self.artifacts.iterdir()), env=self.env)

    def manifest(self, suffix: str = "") -> str:
        """Returns the image's manifest from the registry, or an empty string if it has none."""
        return attempt("docker", "manifest", "inspect", "--insecure", self.image + suffix, env=self.login).stdout

    def assert_refuses(self, reason: str) -> None:
        result = self.publish()
        assert result.returncode != 0 and reason in result.stderr, result.stderr
        assert self.github.release is None
        assert not any(self.manifest(suffix) for suffix in ("", "-amd64", "-arm64"))


@pytest.fixture
def publisher(checkout: Path, built: Path, registry: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Publisher]:
    # The name is short because the path of a Unix socket is limited to about 100 bytes.
    folder = tmp_path_factory.mktemp("job")
    artifacts = shutil.copytree(built, folder / "built")
    github = GitHub(TAG)
    with serve(github, folder) as env:
        env |= {"GITHUB_REPOSITORY": REPOSITORY, "GITHUB_ACTOR": ACTOR, "GITHUB_TOKEN": TOKEN, "REGISTRY": registry}
        env["PATH"] = f"{tool('gh').parent}:{os.environ['PATH']}"
        yield Publisher(checkout / "docker/release", artifacts, registry, github, env, log_in(registry, folder / "reader"))
    shutil.rmtree(artifacts)
    remove_images(f"dsync-release:{VERSION}-*")


def test_a_tag_publishes_the_image_and_the_packages_once(publisher: Publisher, tmp_path: Path) -> None:
    result = publisher.publish()
    assert result.returncode == 0, result.stderr

    release, assets = publisher.github.release, dict(publisher.github.assets)
    assert release and (release["tag_name"], release["draft"]) == (TAG, False)
    assert release["body"].startswith("### Added") and f"docker pull {publisher.image}\n" in release["body"]
    assert assets.pop("SHA256SUMS").decode().splitlines() == checksums(assets).splitlines()
    assert len(assets) == 7 and f"dsync_client-{VERSION}-py3-none-any.whl" in assets
    for architecture, machine in MACHINES.items():
        [wheel] = (publisher.artifacts / architecture).glob(f"dsync_programs-{VERSION}-*_{machine}.whl")
        for name in (wheel.name, f"dsync_{VERSION}_{architecture}.deb", f"dsync-{VERSION}-{machine}-linux.tar.gz"):
            is_unchanged = assets[name] == (publisher.artifacts / architecture / name).read_bytes()
            assert is_unchanged, name

    manifest = publisher.manifest()
    platforms = [entry["platform"] for entry in json.loads(manifest)["manifests"]]
    assert sorted((entry["os"], entry["architecture"]) for entry in platforms) == [("linux", "amd64"), ("linux", "arm64")]
    # A user who pulls the image gets the program that is also in the archive.
    remove_images(f"{publisher.registry}/*/*")
    remove_images(f"dsync-release:{VERSION}-*")
    in_image = run("docker", "run", "--rm", publisher.image, "sha256sum", "/usr/local/bin/dsd", env=publisher.login)
    [archive] = (publisher.artifacts / NATIVE).glob("*.tar.gz")
    run("tar", "-xzf", archive, "--strip-components=1", "-C", tmp_path)
    assert in_image.split()[0] == hashlib.sha256((tmp_path / "bin/dsd").read_bytes()).hexdigest()

    save_placeholder_image(publisher.artifacts / FOREIGN, FOREIGN)
    again = publisher.publish()
    assert again.returncode != 0 and "already released" in again.stderr
    assert publisher.manifest() == manifest


def test_a_failed_upload_leaves_no_release_and_can_be_retried(publisher: Publisher) -> None:
    publisher.github.rejects_uploads = True
    result = publisher.publish()
    assert result.returncode != 0 and "upload rejected" in result.stderr, result.stderr
    assert not publisher.github.release
    publisher.github.rejects_uploads = False
    result = publisher.publish()
    assert result.returncode == 0, result.stderr
    assert len(publisher.github.assets) == 8


def test_a_missing_architecture_is_refused(publisher: Publisher) -> None:
    shutil.rmtree(publisher.artifacts / FOREIGN)
    publisher.assert_refuses(f"the packages for {FOREIGN} are missing")


def test_a_damaged_package_is_refused(publisher: Publisher) -> None:
    (publisher.artifacts / NATIVE / f"dsync_{VERSION}_{NATIVE}.deb").write_bytes(b"truncated")
    publisher.assert_refuses("do not match its SHA256SUMS")


def test_an_image_of_the_wrong_architecture_is_refused(publisher: Publisher) -> None:
    save_placeholder_image(publisher.artifacts / FOREIGN, NATIVE)
    publisher.assert_refuses(f"the image for {FOREIGN} was built for {NATIVE}")


def test_a_wrong_token_is_refused(publisher: Publisher) -> None:
    publisher.env["GITHUB_TOKEN"] = "expired"
    publisher.assert_refuses("Bad credentials")


@pytest.fixture
def sources(tmp_path: Path) -> Path:
    """The files that `docker/release notes` reads, in a folder where a test may change them."""
    copy_files(["docker/release", "Cargo.toml", CLIENT], tmp_path)
    return tmp_path


def test_the_notes_are_the_section_of_the_version_with_absolute_links(sources: Path) -> None:
    env = {"GITHUB_REPOSITORY": REPOSITORY, "GITHUB_SERVER_URL": "https://github.com"}
    files = f"https://github.com/{REPOSITORY}/blob/{TAG}"
    expected = CHANGES.replace("(docs/", f"({files}/docs/").replace("(#", f"({files}/CHANGELOG.md#")
    assert run(sources / "docker/release", "notes", TAG, env=env) == expected


@pytest.mark.parametrize(
    ("file", "old", "new", "reason"),
    [
        ("Cargo.toml", f'"{VERSION}"', '"99.0.0"', "Cargo.toml has version 99.0.0"),
        (CLIENT, f'"{VERSION}"', '"99.0.0"', "the Python client has version 99.0.0"),
        ("CHANGELOG.md", "2027-01-31", "unreleased", "CHANGELOG.md has no changes"),
        ("CHANGELOG.md", CHANGES, "", "CHANGELOG.md has no changes"),
    ],
    ids=["version", "client", "undated", "empty"],
)
def test_a_tag_that_does_not_match_the_sources_is_refused(sources: Path, file: str, old: str, new: str, reason: str) -> None:
    (sources / file).write_text((sources / file).read_text().replace(old, new))
    result = attempt(sources / "docker/release", "notes", TAG)
    assert result.returncode == 1 and reason in result.stderr, result.stderr
