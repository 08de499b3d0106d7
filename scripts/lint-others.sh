#!/bin/sh
# Lints the files that are not in Rust: lint-others.sh check|fix|languages
#
# A file is found by its extension or its `#!` line, also before it is added to git. Those in
# .config/lint/exempt.txt are left out. `fix` formats the files and applies what ruff suggests.
# `languages` prints the languages that have a file to check, so that scripts/prepare.sh installs only
# their linters.
set -euf
cd "$(dirname "$0")/.."
tools=$(realpath -m "${CARGO_TARGET_DIR:-target}")/tools
PATH="$tools/bin:$PATH:/usr/local/go/bin"
export RUFF_NO_CACHE=true

exempt_list=.config/lint/exempt.txt
exempt=$(sed '/^#/d; /^$/d' $exempt_list)
# Lists of files are split only at the ends of lines, so a name may contain spaces.
newline='
'
IFS=$newline

failed=
fail() {
    echo "lint: error: $*" >&2
    failed=yes
}

list_files() {
    # An unpacked archive of the sources has no git.
    git -c core.quotePath=false ls-files --cached --others --exclude-standard 2>/dev/null ||
        find . \( -name .git -o -name .quorate -o -name target \) -prune -o -type f -printf '%P\n'
}

# Adds a file to the list of its language, if it has one of them: classify FILE
shell_files='' python_files='' go_files='' javascript_files=''
classify() {
    # `read` also fails if the only line has no end.
    read -r first_line <"$1" || true

    case $1$newline$first_line in
    *.py"$newline"* | *"$newline#!"*python*) python_files=$python_files$1$newline ;;
    *.go"$newline"*) go_files=$go_files$1$newline ;;
    *.js"$newline"* | *.[cm]js"$newline"*) javascript_files=$javascript_files$1$newline ;;
    *.sh"$newline"* | *.bash"$newline"*) shell_files=$shell_files$1$newline ;;
    *)
        case "$first_line " in
        '#!'*[/\ ]sh\ * | '#!'*[/\ ][bd]ash\ *) shell_files=$shell_files$1$newline ;;
        esac
        ;;
    esac
}

check_exempt_list() {
    for file in $exempt; do
        [ -f "$file" ] || fail "$exempt_list names $file, which is gone; remove that line"
    done
}

check_shell() {
    shellcheck --external-sources --source-path=SCRIPTDIR -- "$@" || fail "shellcheck has found the above"
}

check_python() {
    ruff check --quiet -- "$@" || fail "ruff has found the above"
    ruff format --quiet --diff -- "$@" || fail "Python files are not formatted; run \`make fix\`"

    # mypy gets one script at a time, because it refuses two that have the same name.
    for file; do
        case $file in tests/* | */tests/*) continue ;; esac
        mypy --strict --follow-imports=silent --no-error-summary --cache-dir "$tools/mypy-cache" "./$file" ||
            fail "mypy has found the above in $file"
    done
}

# `go vet` takes whole packages, so what it reports about their exempt files is dropped: vet_package DIRECTORY
vet_package() {
    # Go compiles all that the package imports, and nothing of that is run.
    if output=$(CGO_ENABLED=0 go vet -C "$1" -gcflags='all=-N -l' . 2>&1); then return; fi

    has_exempt_findings='' findings=''
    for line in $output; do
        file=${line%%:*}
        if echo "$exempt" | grep -qxF "$1/${file#./}"; then
            has_exempt_findings=yes
            continue
        fi
        case $line in
        '#'* | 'go: downloading '*) ;;
        *) findings=$findings$line$newline ;;
        esac
    done

    if [ -n "$findings" ] || [ -z "$has_exempt_findings" ]; then
        printf '%s' "$findings" >&2
        fail "go vet has found the above in $1"
    fi
}

check_go() {
    unformatted=$(gofmt -l -- "$@") || fail "gofmt has found the above"
    for file in $unformatted; do
        fail "$file is not formatted; run \`make fix\`"
    done

    for package in $(dirname -- "$@" | sort -u); do
        # To vet these few lines, Go would compile all of cert-manager, which takes minutes.
        [ "$package" != tests/cert-manager ] || continue
        vet_package "$package"
    done
}

check_javascript() {
    biome lint --config-path .config/lint/biome.json --error-on-warnings -- "$@" || fail "Biome has found the above"
}

for file in $(list_files | grep -vxF "$exempt"); do
    # Git still lists a file whose deletion is not staged.
    if [ -f "$file" ]; then classify "$file"; fi
done

# shellcheck disable=SC2086 # the lists are split into files
case ${1:-} in
check)
    check_exempt_list
    [ -z "$shell_files" ] || check_shell $shell_files
    [ -z "$python_files" ] || check_python $python_files
    [ -z "$go_files" ] || check_go $go_files
    [ -z "$javascript_files" ] || check_javascript $javascript_files
    ;;
fix)
    [ -z "$python_files" ] || ruff check --quiet --fix-only -- $python_files
    [ -z "$python_files" ] || ruff format --quiet -- $python_files
    [ -z "$go_files" ] || gofmt -w -- $go_files
    ;;
languages)
    [ -z "$shell_files" ] || echo shell
    [ -z "$python_files" ] || echo python
    [ -z "$go_files" ] || echo go
    [ -z "$javascript_files" ] || echo javascript
    ;;
*) fail "name one of check, fix and languages" ;;
esac
[ -z "$failed" ]
