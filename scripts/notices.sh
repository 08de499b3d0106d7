#!/bin/sh
# Prints the licences and copyright notices of all that is linked into the static binary of this
# machine's architecture: the crates with the C code that they bundle, Rust's standard library, and
# glibc. The same Cargo.lock and Rust always result in the same bytes.
#
# It fails, and prints nothing, if a crate has neither a licence file nor a licence whose text is
# known here. It needs only cargo and awk, because it also runs in the build of the image.
set -eu
cd "$(dirname "$0")/.."
PATH="${CARGO_HOME:-$HOME/.cargo}/bin:$PATH"
LC_ALL=C
export PATH LC_ALL

die() {
    echo "notices: error: $*" >&2
    exit 1
}

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
host=$(rustc --print host-tuple)

# The functions below print a list for `format`. A line without a tab is copied to the output, and
# `text LABEL FILE` refers to the content of a file.
text() { printf '%s\t%s\n' "$1" "$2"; }

cat >"$work/MIT" <<'TEXT'
MIT License

Copyright (c) the authors that are named with the component

Permission is hereby granted, free of charge, to any person obtaining a copy
of this software and associated documentation files (the "Software"), to deal
in the Software without restriction, including without limitation the rights
to use, copy, modify, merge, publish, distribute, sublicense, and/or sell
copies of the Software, and to permit persons to whom the Software is
furnished to do so, subject to the following conditions:

The above copyright notice and this permission notice shall be included in all
copies or substantial portions of the Software.

THE SOFTWARE IS PROVIDED "AS IS", WITHOUT WARRANTY OF ANY KIND, EXPRESS OR
IMPLIED, INCLUDING BUT NOT LIMITED TO THE WARRANTIES OF MERCHANTABILITY,
FITNESS FOR A PARTICULAR PURPOSE AND NONINFRINGEMENT. IN NO EVENT SHALL THE
AUTHORS OR COPYRIGHT HOLDERS BE LIABLE FOR ANY CLAIM, DAMAGES OR OTHER
LIABILITY, WHETHER IN AN ACTION OF CONTRACT, TORT OR OTHERWISE, ARISING FROM,
OUT OF OR IN CONNECTION WITH THE SOFTWARE OR THE USE OR OTHER DEALINGS IN THE
SOFTWARE.
TEXT

# Some crates are published without their licence files: standard_text NAME LICENCE DIRECTORY
standard_text() {
    awk '/^authors = \[/, /\]$/' "$3/Cargo.toml" | grep -o '"[^"]*"' | sed 's/^"/    Author: /; s/"$//'
    case " $(echo "$2" | tr '/()' '   ') " in
    *" AND "* | *" WITH "*) die "$1 has no licence file, and needs more than one text: $2" ;;
    *" Apache-2.0 "*) text Apache-2.0 LICENSE ;;
    *" MIT "*) text MIT "$work/MIT" ;;
    *) die "$1 has no licence file, and $0 lacks the text of its licence: ${2:-none}" ;;
    esac
}

list_crates() {
    cargo metadata --locked --format-version 1 --filter-platform "$host" >"$work/metadata"
    grep -o '"manifest_path":"[^"]*"' "$work/metadata" | cut -d '"' -f 4 >"$work/manifests"
    # Macros and the dependencies of build scripts only run during the build.
    cargo tree --locked --color never --package quorate --target "$host" --edges normal,no-proc-macro \
        --prefix none --format '{p}|{l}|{r}|' >"$work/tree"
    # The crates of this repository are covered by its own licence.
    sed 's/ (\*)$//' "$work/tree" | grep -vF -e " ($(pwd -P))|" -e " ($(pwd -P)/" | sort -u >"$work/crates"

    while IFS='|' read -r package licence repository _; do
        name=${package%% *} version=${package#* v}
        version=${version%% *}
        manifest=$(grep -m 1 -F "/$name-$version/Cargo.toml" "$work/manifests") ||
            die "the sources of $name $version are not in a directory $name-$version"
        directory=${manifest%/*}
        printf '\n%s\n' "$name $version: ${licence:-see its files}"
        [ -z "$repository" ] || echo "    $repository"
        # Bundled code, such as jemalloc, zstd and parts of ring, has its files in subdirectories.
        files=$(find "$directory" -type f \( -iname 'licen[cs]e' -o -iname 'licen[cs]e[-._]*' \
            -o -iname unlicense -o -iname 'copying*' -o -iname 'copyright*' -o -iname 'notice*' \
            -o -ipath "$directory/licen[cs]es/*" \) ! -name '*.rs' ! -empty -printf '%P\n' | sort)
        if [ -z "$files" ]; then
            standard_text "$name $version" "$licence" "$directory"
        else
            echo "$files" | while read -r file; do text "$file" "$directory/$file"; done
        fi
    done <"$work/crates"
}

list_standard_library() {
    sysroot=$(rustc --print sysroot)
    documents=$sysroot/share/doc/rust
    printf '\n%s\n' "Rust's standard library $(rustc --version | cut -d ' ' -f 2): Apache-2.0 OR MIT"
    echo "    Author: The Rust Project Developers"
    text Apache-2.0 LICENSE
    text MIT "$work/MIT"
    # Distributions move these files out of their Rust. That of rustup has them.
    if [ ! -f "$documents/COPYRIGHT-library.html" ]; then
        echo "notices: warning: $documents lacks the notices of the standard library's own dependencies" >&2
        return
    fi
    text Unicode-3.0 "$documents/licenses/Unicode-3.0.txt"
    text COPYRIGHT "$work/std"
    # The page goes on with the library's dependencies on all platforms. Those of this one have an rlib.
    awk -v work="$work" -v libraries="$(echo "$sysroot/lib/rustlib/$host/lib"/*.rlib)" '
        function plain(line) {
            gsub(/<[^>]*>/, "", line)
            gsub(/&#34;/, "\"", line); gsub(/&#39;/, "\047", line)
            gsub(/&#60;/, "<", line); gsub(/&#62;/, ">", line); gsub(/&#38;/, "\\&", line)
            return line
        }
        function trimmed(line) { line = plain(line); gsub(/^ +| +$/, "", line); return line }
        /id="longer-version"/, /id="out-of-tree-dependencies"/ {
            if (!/<h2/ && trimmed($0) != "") print trimmed($0) >(work "/std")
        }
        /<h3>/ {
            crate = trimmed($0); sub(/^[^ ]* /, "", crate)
            name = crate; sub(/-[0-9]+\.[0-9]+\..*/, "", name); gsub(/-/, "_", name)
            is_linked = index(libraries, "/lib" name "-")
        }
        !is_linked { next }
        /<b>License:/ { print "\n" crate ", in the standard library:" substr(trimmed($0), 9) }
        /<summary>/ { file = work "/std-" ++files; print trimmed($0) "\t" file }
        /<pre>/, /<\/pre>/ { print plain($0) >file }
    ' "$documents/COPYRIGHT-library.html"
}

list_glibc() {
    printf '\n%s\n' "The GNU C Library: LGPL-2.1-or-later"
    text NOTICE deploy/licenses/NOTICE
    text LGPL-2.1 deploy/licenses/LGPL-2.1
}

# Replaces each file in the list by the number of its text, and appends the texts. Those that differ
# only in white space count as one.
format() {
    awk -F '\t' '
        NF < 2 { print; next }
        {
            content = key = ""
            while ((status = (getline line <$2)) > 0) {
                sub(/[ \t\r]+$/, "", line)
                if (content != "" || line != "") content = content line "\n"
                gsub(/[ \t\f]/, "", line)
                key = key line
            }
            close($2)
            if (status < 0 || key == "") {
                print "notices: error: " $2 " is missing or empty" >"/dev/stderr"
                exit 1
            }
            if (!(key in numbers)) { numbers[key] = ++count; texts[count] = content }
            print "    " $1 ": text " numbers[key]
        }
        END { for (n = 1; n <= count; n++) printf "\n======== Text %d ========\n\n%s", n, texts[n] }
    ' "$1"
}

{
    cat <<'HEAD'
Third-party notices

Quorate's binary contains the components below. Each is listed with its licence
and with the numbers of its texts, which follow the list. Where a component
offers a choice of licences, all the texts that it comes with are included.
HEAD
    list_crates
    list_standard_library
    list_glibc
} >"$work/list"
format "$work/list" >"$work/notices"
cat "$work/notices"
