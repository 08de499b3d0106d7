# Goes from the root of a checkout into a copy of it, with its uncommitted changes: . scripts/mirror.sh
#
# Cargo judges by a file's time whether it has changed. In a fresh clone all files are new, and a file that is moved
# into place can be old. In the copy, a file is written only if its content differs, so it gets a new time exactly
# then. The copy stays on the machine, with a target directory in which nothing else is built.
#
# Afterwards descriptor 9 holds the copy's lock. Close it for make, or a process that a failed test leaves
# behind would keep it.
# shellcheck shell=sh

# A hook of git has these, and they would lead the commands below to the checkout's own index.
# shellcheck disable=SC2046 # This is a list of names.
unset $(git rev-parse --local-env-vars)

mirror=$(realpath -m "${CARGO_TARGET_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/quorate}/mirror")
mkdir -p "$mirror"
# If it lies inside of the checkout, it must not be copied into itself.
echo '*' >"$mirror/.gitignore"

exec 9>"$mirror/lock"
if ! flock --nonblock 9; then
    echo "waiting for another run of CI or of the release check to end; it holds $mirror/lock" >&2
    flock 9
fi

[ -f "$mirror/source/.git/HEAD" ] || git init --quiet --initial-branch=main "$mirror/source"
# These are left over if an earlier run was killed.
find "$mirror/source/.git" \( -name '*.lock' -o -name incoming \) -delete

# With an empty index, git reads each file and does not trust its time.
with_empty_index() { GIT_INDEX_FILE=$mirror/source/.git/incoming git --git-dir="$mirror/source/.git" --work-tree=. "$@"; }
git ls-files -z --cached --others --exclude-standard >"$mirror/files"
with_empty_index update-index --add --remove -z --stdin <"$mirror/files"

# Cargo would take the time of the file that a link points to, and so miss that the link has changed.
if with_empty_index ls-files --stage | grep '^120000' >&2; then
    echo "error: the checkout has the above symbolic links; replace them by files, or have git ignore them" >&2
    exit 2
fi
mirror_tree=$(with_empty_index write-tree)

cd "$mirror/source" || exit
git reset --quiet --hard "$(git -c user.name=mirror -c user.email=mirror@localhost commit-tree -m Copy "$mirror_tree")"
# What a fuzzer has found may never be found again.
git clean --quiet -ffdx --exclude=/fuzz/artifacts --exclude=/fuzz/corpus

# A variable on the command line of an enclosing make would override those below.
unset MAKEFLAGS
export CARGO_TARGET_DIR="$mirror/target" CARGO_INCREMENTAL=0
# With the real commit in it, the program and all of its tests would be compiled again for each commit.
export QUORATE_COMMIT=0000000
