#!/usr/bin/env bash
# setup.sh [--rust]: installs the stock clients and pytest into $INTEROP_ENV (default: target/ci/interop).
# It needs Python 3.11 with venv, and npm; Go is optional. --rust also builds the Rust client, which takes minutes.
set -euo pipefail
case $* in
  '' | --rust) ;;
  *) echo "usage: setup.sh [--rust]" >&2; exit 2 ;;
esac
here=$(cd "$(dirname "$0")" && pwd)
env=$(realpath -m "${INTEROP_ENV:-$here/../../target/ci/interop}")
mkdir -p "$env"
python=${PYTHON:-python3.11}

if [ ! -x "$env/venv/bin/python" ]; then
  "$python" -m venv "$env/venv"
fi
"$env/venv/bin/python" -c 'import sys; assert sys.version_info[:2] == (3, 11), sys.version'
"$env/venv/bin/pip" install -q --disable-pip-version-check -r "$here/requirements.txt"
# nsq-py's package is called nsq, like pynsq's: it gets a folder of its own.
"$env/venv/bin/pip" install -q --disable-pip-version-check --upgrade --target "$env/nsq-py" \
  -r "$here/requirements-nsq-py.txt"

mkdir -p "$env/js"
cp "$here/js/package.json" "$here/js/package-lock.json" "$env/js/"
(cd "$env/js" && npm ci --no-audit --no-fund --loglevel=error)

if [ "$*" = --rust ]; then
  CARGO_TARGET_DIR="$env/rust-target" cargo build -q --release --locked --manifest-path "$here/rust-client/Cargo.toml"
fi

go=${GO:-go}
if ! command -v "$go" >/dev/null; then
  echo "go-nsq client: not built (no go command); its tests will be skipped"
elif (cd "$here/go-client" && "$go" build -o "$env/go-client" .) >"$env/go-build.log" 2>&1; then
  echo "go-nsq client: built"
else
  echo "go-nsq client: not built (is there a Go module proxy? see $env/go-build.log); its tests will be skipped"
fi
echo "clients are installed in $env"
