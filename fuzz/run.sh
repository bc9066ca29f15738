#!/usr/bin/env bash
# Fuzzes every target for some seconds each, starting from the seeds and what earlier runs found.
#
#   fuzz/run.sh              10 s each
#   fuzz/run.sh 600          10 min each
#   fuzz/run.sh 60 delta     one target
#   fuzz/run.sh 0            only build
#
# Works with stable Rust: coverage needs no nightly compiler, only the address sanitizer does, and
# there is no unsafe code to sanitize. FUZZ_SANITIZER=address uses it all the same, with nightly.
# What fails is kept in fuzz/artifacts/TARGET/; the target, run with that file, shows it again.
set -euo pipefail
cd "$(dirname "$0")"
seconds=${1:-10}
shift || true
sanitizer=${FUZZ_SANITIZER:-none}
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/../target/fuzz}
cargo=(cargo)
# The flags of `cargo fuzz build`. That tool takes longer to build than the targets.
flags="--cfg fuzzing -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4"
for kind in inline-8bit-counters pc-table trace-compares stack-depth; do
  flags+=" -Cllvm-args=-sanitizer-coverage-$kind"
done
if [ "$sanitizer" != none ]; then
  cargo+=(+nightly)
  flags+=" -Zsanitizer=$sanitizer"
fi
# With a named target, build scripts do not get the flags.
host=$(rustc --print host-tuple)
RUSTFLAGS=$flags "${cargo[@]}" build --release --bins --target "$host"
if [ "$seconds" = 0 ]; then exit; fi

targets=("$@")
if [ ${#targets[@]} = 0 ]; then mapfile -t targets < <(basename -s .rs fuzz_targets/*.rs); fi
for target in "${targets[@]}"; do
  mkdir -p "corpus/$target" "artifacts/$target" "seeds/$target"
  "$CARGO_TARGET_DIR/$host/release/$target" "corpus/$target" "seeds/$target" -artifact_prefix="artifacts/$target/" \
    -max_total_time="$seconds" -timeout=5 -rss_limit_mb=1024 -print_final_stats=1 2>"corpus/$target.log" || {
    tail -40 "corpus/$target.log"
    echo "fuzz: $target FAILED"
    exit 1
  }
  echo "fuzz: $target $(sed -n 's/^stat::number_of_executed_units: */executed /p' "corpus/$target.log"), $(sed -n 's/.*\(cov: [0-9]*\).*/\1/p' "corpus/$target.log" | tail -1)"
done
echo "${#targets[@]} passed, 0 failed"
