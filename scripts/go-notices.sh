#!/bin/sh
# Prints the licences and notices of the modules that are linked into Go programs: go-notices.sh PROGRAM...
# It fails if a module has none.
set -eu
PATH="$PATH:/usr/local/go/bin" LC_ALL=C
export PATH LC_ALL

# print_texts NAME DIRECTORY
print_texts() {
    files=$(find "$2" -maxdepth 1 -type f \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'notice*' \) | sort)
    [ -n "$files" ] || {
        echo "go-notices: error: $1 has no licence file in $2" >&2
        exit 1
    }
    echo "$files" | while read -r file; do
        printf '\n======== %s: %s ========\n\n' "$1" "${file##*/}"
        cat "$file"
    done
}

listed=$(go version -m "$@")
echo "Third-party notices of $(for program; do echo "${program##*/}"; done | paste -s -d ' ')"
for module in $(echo "$listed" | awk '$1 == "dep" || $1 == "mod" { print $2 "@" $3 }' | sort -u); do
    print_texts "$module" "$(cd / && go mod download -json "$module" | sed -n 's/^\t"Dir": "\(.*\)",$/\1/p')"
done
# Distributions move the licence out of their Go. The module golang.org/x/sys has the same text.
printf "\nGo's standard library has the licence of golang.org/x/sys, above.\n"
