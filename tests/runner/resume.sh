# shellcheck shell=bash
# Part of ./test: records which tests of `./test ci` passed with which programs and inputs, so that --resume can skip them.
#
# A test's fingerprint covers its binary, the programs, the settings, and the files that tests/inputs describes. The tests of one
# group and binary are recorded together, and only if none of them failed or was skipped.
# shellcheck disable=SC2154,SC2034 # it shares programs, scratch and group_runner with the other parts

digest() { b2sum --length 128 | cut -d ' ' -f 1; }

# files_digest PATHSPEC...: of the names, modes and contents of these files, committed or not.
files_digest() { GIT_INDEX_FILE="$scratch/index" git ls-files --stage -- "$@" | digest; }

# start_recording [--resume]: takes the digests of all inputs. Call it when the programs are built.
start_recording() {
  local rule
  resume="$1" group_runner=run_and_record
  GIT_INDEX_FILE="$scratch/index" git add --all
  common_digest="$({
    files_digest . ':!*.rs' ':!*.md' ':!docs' ':!.github' ':!tests/tiers' ':!tests/inputs'
    env -u SEALANE_SKIPPED | grep -E '^(SEALANE|PROPTEST)_' | sort
  } | digest)"
  programs_digest="$(
    printf '%s\n' "${SEALANE_BIN:-}"{,-proxy} | sort -u - "$scratch/programs" |
      while read -r program; do [[ ! -f "$program" ]] || cat "$program"; done | digest
  )"
  input_patterns=() input_digests=()
  while read -ra rule; do
    input_patterns+=("${rule[0]}")
    input_digests+=("$(files_digest "${rule[@]:1}")")
  done < <(grep -vE '^(#|$)' tests/inputs)
  passed="$programs/passed-tests"
  mkdir -p "$passed"
}

# fingerprints GROUP TARGET BINARY: reads names of tests, and prints each with its fingerprint.
fingerprints() {
  local base name fingerprint rule
  base="$common_digest-$(digest <"$3")"
  [[ "$1" == unit* ]] || base+="-$programs_digest"
  while read -r name; do
    fingerprint="$base"
    for rule in "${!input_patterns[@]}"; do
      # shellcheck disable=SC2053 # it is a pattern
      if [[ "$2::$name" == ${input_patterns[rule]} ]]; then fingerprint+="-${input_digests[rule]}"; fi
    done
    echo "$name $fingerprint"
  done
}

# run_and_record GROUP TARGET BINARY FOLDER: like run_listed, but without the tests that --resume skips.
run_and_record() {
  local record="$passed/$1.${3##*/}" current due
  current="$(fingerprints "$@")"
  due="$current"
  if [[ -n "$resume" && -f "$record" ]]; then
    due="$(grep -vxFf "$record" <<<"$current")"
    grep -xFf "$record" <<<"$current" >>"$scratch/resumed"
    [[ -n "$due" ]] || return 0
  fi
  rm -f "$record"
  cut -d ' ' -f 1 <<<"$due" | run_listed "$@" || return
  [[ -s "$SEALANE_SKIPPED" ]] || echo "$current" >"$record"
}
