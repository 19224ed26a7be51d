#!/usr/bin/env bash
# Runs shellcheck on all shell scripts, except the older ones in unchecked-scripts.txt. Do not add to that list.
set -euo pipefail
cd "$(dirname "$0")/../.."

is_script() { [[ $1 = *.sh ]] || grep -qE '^#!.*[/ ](ba)?sh\b' < <(head -n 1 "$1"); }

scripts=()
while IFS= read -r file; do
    if is_script "$file" && ! grep -qxF "$file" tools/testing/unchecked-scripts.txt; then
        scripts+=("$file")
    fi
done < <(find test.sh .ci benches packaging tools -type f \( -name '*.sh' -o ! -name '*.*' \))
shellcheck --external-sources --source-path=SCRIPTDIR "${scripts[@]}"
echo "${#scripts[@]} scripts are clean"
