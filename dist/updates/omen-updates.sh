# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=bash
# Downloads the updates for an image, adds them to a Keylime runtime policy, and only then publishes
# them as an apt repository in $STATE_DIRECTORY/public. omen-updates.service sets the variables.
set -euo pipefail
shopt -s nullglob
umask 022
: "${POLICY:?}" "${IMAGE:?}" "${SOURCES:?}" "${GNUPGHOME:?}" "${STATE_DIRECTORY:?}"

# apt takes a missing file for an empty one, and would then find no updates.
for file in "$IMAGE/var/lib/dpkg/status" "$SOURCES"; do
	if [ ! -s "$file" ]; then
		echo "$file is missing or empty" >&2
		exit 1
	fi
done

cd "$STATE_DIRECTORY"
mkdir -p {lists,archives}/partial empty

# apt verifies the downloads. It runs nothing from the image. It keeps this machine's proxy, but not
# its pins or its default release, which would hold updates back.
apt=(apt-get -qq -o Dir::Cache="$PWD" -o Dir::State::lists="$PWD/lists"
	-o Dir::State::status="$IMAGE/var/lib/dpkg/status" -o Dir::State::extended_states="$PWD/states"
	-o Dir::Etc::sourcelist="$SOURCES" -o Dir::Etc::sourceparts="$PWD/empty"
	-o Dir::Etc::preferences="$PWD/empty/none" -o Dir::Etc::preferencesparts="$PWD/empty"
	-o APT::Default-Release= -o Dir::Cache::archives="$PWD/archives"
	-o Dir::Etc::trustedparts="$IMAGE/etc/apt/trusted.gpg.d" -o Debug::NoLocking=1 -o Acquire::Languages=none)
"${apt[@]}" --error-on=any update
"${apt[@]}" autoclean
"${apt[@]}" --download-only dist-upgrade

packages=(archives/*.deb)
if [ ${#packages[@]} -gt 0 ]; then
	omen runtime-policy add "$POLICY" "${packages[@]}"
fi

rm -rf next previous
mkdir -p next public
for package in "${packages[@]}"; do
	name=${package##*/}
	ln "$package" "next/${name//%/_}" # a web server would decode the "%3a" of an epoch
done
(
	cd next
	apt-ftparchive packages . >Packages
	# The index expires after a week, so that hosts notice a stopped timer or a replayed index. Every run
	# therefore signs a new index, even without updates.
	release=$(apt-ftparchive -o APT::FTPArchive::Release::Origin=omen-updates \
		-o APT::FTPArchive::Release::ValidTime=$((7 * 24 * 3600)) release .)
	gpg --batch --clearsign <<<"$release" >InRelease
)
mv public previous
mv next public
rm -r previous
