// SPDX-License-Identifier: Apache-2.0

//go:build vm && keylimeagent

package quickstart

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"funlab.casa/omen/internal/testutil/must"
)

const (
	// repositoryDir holds the server's apt repositories, one in each subdirectory.
	repositoryDir = "/var/www/html/"
	repositoryURL = "http://bao.example.test/"
	repositoryKey = "/etc/apt/keyrings/site.asc"
)

// buildPackageScript builds version 1 of the package $0 in the directory $1. The package has one program, with
// the package's name, whose digest depends on the text $2.
const buildPackageScript = `cd "$(mktemp -d)"
mkdir -p DEBIAN "$1"
printf 'Package: %s\nVersion: 1\nArchitecture: amd64\nMaintainer: <root@example.test>\nDescription: A program\n' "$0" >DEBIAN/control
install -D /usr/bin/true "usr/bin/$0"
echo "$0 $2" >>"usr/bin/$0"
chmod 755 .
dpkg-deb --build . "$1"`

// buildUpdateScript turns the .deb file $0 into a higher version in the directory $1, in which each ELF file differs.
const buildUpdateScript = `cd "$(mktemp -d)"
dpkg-deb --raw-extract "$0" .
sed -i '/^Version:/s/$/+update1/' DEBIAN/control
find usr -type f | while read -r file; do
	[ "$(head -c 4 "$file" | tr -cd A-Z)" != ELF ] || echo update >>"$file"
done
cut -c 35- DEBIAN/md5sums | xargs -d '\n' md5sum >md5sums
mv md5sums DEBIAN
chmod 755 .
dpkg-deb -Zgzip -z1 --build . "$1"`

// aptSource returns the content of a .sources file for one of the server's signed repositories.
func aptSource(repository string) string {
	return fmt.Sprintf("Types: deb\nURIs: %s%s\nSuites: ./\nSigned-By: %s\n", repositoryURL, repository, repositoryKey)
}

// unsignedSource makes apt trust a repository that has no signature.
const unsignedSource = "Types: deb\nURIs: " + repositoryURL + "unsigned\nSuites: ./\nTrusted: yes\n"

// createRepositories starts a web server with these repositories, and returns the key that signs them:
//
//	release   each package of the image, a newer kernel, and the packages hello, editor, spare and toolbox
//	updates   nothing, until publishUpdates
//	vendor    another build of the same version of hello
//	unsigned  the package miner, without a signature
//
// The directory "local" has .deb files that no repository lists: the package unknown, and a rebuild of spare.
func (e *keylimeEnv) createRepositories(image guestImage) (key string) {
	e.t.Helper()
	e.mustRun("mkdir " + repositoryDir + "{release,updates} && rm /etc/nginx/conf.d/site.conf && systemctl restart nginx.service")
	runLocally(e.t, "cp", "--recursive", e.imageFile(image, "release")+"/.", e.imageFile(image, "kernel")+"/.", e.RootDir()+repositoryDir+"release")
	for repository, packages := range map[string]string{
		"release": "hello editor spare toolbox", "vendor": "hello", "unsigned": "miner", "local": "unknown spare",
	} {
		for name := range strings.FieldsSeq(packages) {
			e.runScript(buildPackageScript, name, repositoryDir+repository, repository)
		}
	}

	e.mustRun("gpg --batch --passphrase '' --quick-generate-key mirror@example.test ed25519 sign never && gpg --armor --export >" + repositoryKey)
	e.indexRepository("unsigned")
	for _, repository := range []string{"release", "updates", "vendor"} {
		e.signRepository(repository)
	}
	return string(must.Get(os.ReadFile(e.RootDir() + repositoryKey))(e.t))
}

// publishUpdates publishes a higher version of each of the given packages of the repository "release".
func (e *keylimeEnv) publishUpdates(packages ...string) {
	e.t.Helper()
	for _, name := range packages {
		e.runScript(buildUpdateScript, e.mustRun("ls "+repositoryDir+"release/"+name+"_*.deb"), repositoryDir+"updates")
	}
	e.signRepository("updates")
}

func (e *keylimeEnv) indexRepository(repository string) {
	e.t.Helper()
	const script = `cd "$0"
rm -f Release InRelease
apt-ftparchive packages . >Packages
release=$(apt-ftparchive release .)
echo "$release" >Release`
	runLocally(e.t, "sh", "-ec", script, filepath.Join(e.RootDir(), repositoryDir, repository))
}

func (e *keylimeEnv) signRepository(repository string) {
	e.t.Helper()
	e.indexRepository(repository)
	e.mustRun("cd " + repositoryDir + repository + " && gpg --batch --clearsign --output InRelease Release")
}

// downloadsByTenant returns the paths of the .deb files that the tenant's host has requested, in order.
func (e *keylimeEnv) downloadsByTenant() string {
	e.t.Helper()
	return e.mustRun(`awk '$1 == "` + hostAddress(e.name) + `" && $7 ~ /\.deb$/ {print $7}' /var/log/nginx/access.log`)
}

// runScript runs a shell script, whose arguments start at $0.
func (h *debianHost) runScript(script string, args ...string) {
	h.t.Helper()
	if output, err := h.Run(h.t.Context(), append([]string{"sh", "-ec", script}, args...)...); err != nil {
		h.t.Fatalf("%s: %s %q: %v\n%s", h.name, script, args, err, output)
	}
}
