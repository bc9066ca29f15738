#!/usr/bin/env bash
# setup.sh: installs the stock clients and pytest into $INTEROP_ENV (default: target/ci/interop).
# It needs Python 3.15 with venv, and npm; Go is optional.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
env=$(realpath -m "${INTEROP_ENV:-$here/../../target/ci/interop}")
mkdir -p "$env"
python=${PYTHON:-python3.15}

if [ ! -x "$env/venv/bin/python" ]; then
  "$python" -m venv "$env/venv"
fi
"$env/venv/bin/python" -c 'import sys; assert sys.version_info[:2] >= (3, 15), sys.version'
"$env/venv/bin/pip" install -q --disable-pip-version-check -r "$here/requirements.txt"

mkdir -p "$env/js"
cp "$here/js/package.json" "$here/js/package-lock.json" "$env/js/"
(cd "$env/js" && npm ci --no-audit --no-fund --loglevel=error)

go=${GO:-go}
if ! command -v "$go" >/dev/null; then
  echo "go-nsq client: not built (no go command); its tests will be skipped"
elif (cd "$here/go-client" && "$go" build -o "$env/go-client" .) >"$env/go-build.log" 2>&1; then
  echo "go-nsq client: built"
else
  echo "go-nsq client: not built (is there a Go module proxy? see $env/go-build.log); its tests will be skipped"
fi
echo "clients are installed in $env"
