#!/bin/sh
# Makes a directory a copy of this checkout, with its uncommitted changes: mirror.sh DIRECTORY
#
# Cargo judges by a file's time whether it has changed, and in a fresh clone all files are new. In the copy,
# a file is written only if its content differs, so it gets a new time exactly then. That is safe as long
# as no other checkout builds in the copy's target directory.
set -eu
mirror=$(realpath -m "$1")
cd "$(dirname "$0")/.."

# A directory that this script has not made may hold somebody's work, and all else in it would be deleted.
if [ -n "$(ls -A "$mirror" 2>/dev/null)" ] && [ ! -e "$mirror/.git/is-mirror" ]; then
    echo "mirror: error: $mirror is not empty, and is no copy that this script has made; name a new directory" >&2
    exit 2
fi

mkdir -p "$mirror/.git"
touch "$mirror/.git/is-mirror"
export GIT_DIR="$mirror/.git"
git init --quiet --initial-branch=main "$mirror"
# These are left over if an earlier run was killed.
rm -f "$GIT_DIR"/*.lock "$GIT_DIR/incoming"

# With an empty index, git reads each file and does not trust its time.
GIT_INDEX_FILE=$GIT_DIR/incoming git --work-tree=. add --all
tree=$(GIT_INDEX_FILE=$GIT_DIR/incoming git write-tree)
commit=$(git -c user.name=mirror -c user.email=mirror@localhost commit-tree -m "A copy of a checkout" "$tree")

cd "$mirror"
git --work-tree=. reset --quiet --hard "$commit"
git --work-tree=. clean --quiet -ffdx
