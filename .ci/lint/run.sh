#!/usr/bin/env bash
# Runs shellcheck on shell scripts, actionlint on workflows, ruff on Python, and ESLint and tsc --checkJs on JavaScript.
# The files in exempt.txt predate these checks. Do not add to that list.
set -euo pipefail
cd "$(dirname "$0")/../.."

files=$(git ls-files --cached --others --exclude-standard '*.sh' .ci/run '*.js' '*.mjs' '*.cjs' | grep -vxFf .ci/lint/exempt.txt)
mapfile -t shell < <(grep -v 'js$' <<<"$files")
mapfile -t javascript < <(grep 'js$' <<<"$files")

shellcheck "${shell[@]}"

PATH=$PATH:$PWD/bin/actionlint/bin:$PWD/bin/ruff/bin
command -v actionlint >/dev/null || micromamba create -qy -p "$PWD/bin/actionlint" --no-deps --override-channels -c conda-forge actionlint=1.7
actionlint .github/workflows/*.yml

command -v ruff >/dev/null || micromamba create -qy -p "$PWD/bin/ruff" --no-deps --override-channels -c conda-forge ruff=0.16
ruff check --no-cache --config .ci/lint/ruff.toml .
ruff format --no-cache --config .ci/lint/ruff.toml --check .

npm ci --prefix .ci/lint --no-audit --no-fund --loglevel error
modules=.ci/lint/node_modules
"$modules/.bin/eslint" --config .ci/lint/eslint.config.mjs --max-warnings 0 "${javascript[@]}"

# tsc also checks imported files, so ignore the diagnostics of exempt ones.
if ! report=$("$modules/.bin/tsc" --allowJs --checkJs --noEmit --skipLibCheck --pretty false --target es2023 \
	--module preserve --typeRoots "$modules/@types" --types node .ci/lint/clients.d.ts "${javascript[@]}"); then
	awk -F '(' 'NR == FNR { exempt[$0]; next } !/^ / { show = !($1 in exempt) } show { print; failed = 1 } END { exit failed }' \
		.ci/lint/exempt.txt - <<<"$report"
fi
