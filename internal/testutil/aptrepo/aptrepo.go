// SPDX-License-Identifier: Apache-2.0

// Package aptrepo builds signed apt repositories for tests, and serves them on the loopback interface.
// Start reading at [New].
package aptrepo

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// A Package describes a .deb file.
type Package struct {
	Name         string
	Version      string            // 1 by default
	Architecture string            // all by default
	Variant      string            // of the architecture, such as amd64v3
	Fields       string            // further lines of its entry in the index
	Files        map[string]string // executable files by absolute path; maintainer scripts are in /DEBIAN
}

// Build writes the package to a new file in dir.
func (p Package) Build(t testing.TB, dir string) (path string) {
	t.Helper()
	tree := t.TempDir()
	for name, content := range p.Files {
		writeFile(t, filepath.Join(tree, name), content, 0o755)
	}
	writeFile(t, tree+"/DEBIAN/control", p.control()+"Maintainer: Test <test@example.test>\nDescription: test\n", 0o644)
	must.OK(t, os.Chmod(tree+"/DEBIAN", 0o755))
	path = filepath.Join(dir, strings.ReplaceAll(p.id().String(), " ", "_")+".deb")
	run(t, "", "dpkg-deb", "--root-owner-group", "-Zgzip", "-z1", "--build", tree, path)
	return path
}

func (p Package) id() packagelist.Package {
	return packagelist.Package{Name: p.Name, Architecture: cmp.Or(p.Variant, p.Architecture, "all"), Version: cmp.Or(p.Version, "1")}
}

func (p Package) control() string {
	text := fmt.Sprintf("Package: %s\nArchitecture: %s\nVersion: %s\n", p.Name, cmp.Or(p.Architecture, "all"), p.id().Version)
	if p.Variant != "" {
		text += "Architecture-Variant: " + p.Variant + "\n"
	}
	return text
}

// A Repository is a flat apt repository with its own signing key.
type Repository struct {
	Dir string // the files that URL serves
	URL string
	Key string // path of the public key

	gpgHome string
	stanzas map[packagelist.Package]string

	downloads, updates atomic.Int64
	mu                 sync.Mutex
	intercept          func(http.ResponseWriter, *http.Request) bool
}

// New returns an empty repository, which is served until the test ends. It skips the test if apt, dpkg or
// GnuPG is missing.
func New(t testing.TB) *Repository {
	t.Helper()
	testenv.Require(t, testenv.Program("apt-get"), testenv.Program("dpkg-deb"), testenv.Program("gpg"), testenv.Program("gpg-agent"))
	base := must.Get(os.MkdirTemp("", "aptrepo"))(t) // short enough for the socket of gpg-agent
	r := &Repository{Dir: base + "/files", Key: base + "/key.asc", gpgHome: base + "/gnupg", stanzas: map[packagelist.Package]string{}}
	t.Cleanup(func() {
		run(t, "", "gpgconf", "--homedir", r.gpgHome, "--kill", "gpg-agent")
		must.OK(t, os.RemoveAll(base))
	})
	must.OK(t, os.Chmod(base, 0o755), os.Mkdir(r.Dir, 0o755), os.Mkdir(r.gpgHome, 0o700))
	r.gpg(t, "", "--quick-generate-key", "repository@example.test", "ed25519", "sign", "never")
	writeFile(t, r.Key, r.gpg(t, "", "--armor", "--export"), 0o644)
	server := httptest.NewServer(http.HandlerFunc(r.serve))
	t.Cleanup(server.Close)
	r.URL = server.URL
	r.Publish(t)
	return r
}

func (r *Repository) serve(w http.ResponseWriter, request *http.Request) {
	switch {
	case strings.HasSuffix(request.URL.Path, ".deb"):
		r.downloads.Add(1)
	case strings.HasSuffix(request.URL.Path, "/InRelease"):
		r.updates.Add(1)
	}
	r.mu.Lock()
	intercept := r.intercept
	r.mu.Unlock()
	if intercept != nil && intercept(w, request) {
		return
	}
	request.Header.Del("If-Modified-Since") // a test publishes several times in one second
	http.FileServer(http.Dir(r.Dir)).ServeHTTP(w, request)
}

// Intercept makes the server call handle first, which returns whether it has responded. nil ends that.
func (r *Repository) Intercept(handle func(http.ResponseWriter, *http.Request) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.intercept = handle
}

// Downloads returns the number of requests for .deb files.
func (r *Repository) Downloads() int { return int(r.downloads.Load()) }

// Updates returns the number of requests for the signed Release file.
func (r *Repository) Updates() int { return int(r.updates.Load()) }

// Add builds a package, which [Repository.Publish] will list.
func (r *Repository) Add(t testing.TB, p Package) packagelist.File {
	t.Helper()
	return r.add(t, p, filepath.Base(p.Build(t, r.Dir)))
}

// AddFile is like [Repository.Add] for a file that is already in Dir.
func (r *Repository) AddFile(t testing.TB, p packagelist.Package, name string) packagelist.File {
	t.Helper()
	return r.add(t, Package{Name: p.Name, Architecture: p.Architecture, Version: p.Version}, name)
}

func (r *Repository) add(t testing.TB, p Package, name string) packagelist.File {
	t.Helper()
	content := must.Get(os.ReadFile(filepath.Join(r.Dir, name)))(t)
	file := packagelist.File{Package: p.id(), SHA256: fmt.Sprintf("%x", sha256.Sum256(content))}
	r.stanzas[p.id()] = p.control() + p.Fields + fmt.Sprintf("Filename: %s\nSize: %d\nSHA256: %s\nDescription: test\n\n", name, len(content), file.SHA256)
	return file
}

// Remove makes [Repository.Publish] leave out a package.
func (r *Repository) Remove(p packagelist.Package) { delete(r.stanzas, p) }

// Publish writes and signs the index.
func (r *Repository) Publish(t testing.TB) {
	t.Helper()
	r.sign(t, r.Dir, "", map[string]string{"Packages": strings.Join(slices.Collect(maps.Values(r.stanzas)), "")})
}

// PublishSuite writes and signs the suite "stable", which has an index for each architecture and variant. It
// returns the suite's entry for a .sources file.
func (r *Repository) PublishSuite(t testing.TB) (source string) {
	t.Helper()
	indexes := map[string]string{}
	architectures := map[string]bool{}
	for p, stanza := range r.stanzas {
		indexes["main/binary-"+p.Architecture+"/Packages"] += stanza
		architectures[p.Architecture] = true
	}
	fields := "Suite: stable\nComponents: main\nArchitectures: " + strings.Join(slices.Sorted(maps.Keys(architectures)), " ") + "\n"
	r.sign(t, r.Dir+"/dists/stable", fields, indexes)
	return strings.Replace(r.Source(), "Suites: ./", "Suites: stable\nComponents: main", 1)
}

// sign writes the indexes below dir, and a Release file that starts with fields.
func (r *Repository) sign(t testing.TB, dir, fields string, indexes map[string]string) {
	t.Helper()
	release := fields + "Date: " + time.Now().UTC().Format(time.RFC1123) + "\nSHA256:\n"
	for name, index := range indexes {
		writeFile(t, dir+"/"+name, index, 0o644)
		release += fmt.Sprintf(" %x %d %s\n", sha256.Sum256([]byte(index)), len(index), name)
	}
	writeFile(t, dir+"/InRelease", r.gpg(t, release, "--clearsign"), 0o644)
}

// Source returns the repository's entry for a .sources file.
func (r *Repository) Source() string {
	return fmt.Sprintf("Types: deb\nURIs: %s\nSuites: ./\nSigned-By: %s\n", r.URL, r.Key)
}

// Install adds the repository to the apt sources of the system at root.
func (r *Repository) Install(t testing.TB, root string) {
	t.Helper()
	name := filepath.Base(filepath.Dir(r.Dir)) + ".sources"
	writeFile(t, filepath.Join(root, "etc/apt/sources.list.d", name), r.Source(), 0o644)
}

func (r *Repository) gpg(t testing.TB, stdin string, args ...string) string {
	t.Helper()
	return run(t, stdin, "gpg", append([]string{"--homedir", r.gpgHome, "--batch", "--passphrase", ""}, args...)...)
}

func run(t testing.TB, stdin, program string, args ...string) string {
	t.Helper()
	var stderr strings.Builder
	command := exec.Command(program, args...)
	command.Stdin, command.Stderr = strings.NewReader(stdin), &stderr
	output, err := command.Output()
	if err != nil {
		t.Fatalf("%s: %v: %s", program, err, &stderr)
	}
	return string(output)
}

func writeFile(t testing.TB, path, content string, mode os.FileMode) {
	t.Helper()
	must.OK(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must.OK(t, os.WriteFile(path, []byte(content), mode))
}
