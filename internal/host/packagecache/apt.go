// SPDX-License-Identifier: Apache-2.0

package packagecache

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"funlab.casa/omen/internal/util/safefs"
)

const (
	updateTimeout   = 5 * time.Minute
	downloadTimeout = 30 * time.Minute
)

// isolation keeps apt away from the host's own configuration, hooks and state. Its arguments are apt.dir and
// the root directory.
const isolation = `
Dir::Etc "%[2]s/etc/apt";
Dir::Etc::main "/dev/null";
Dir::Etc::parts "%[1]s/empty";
Dir::Etc::netrc "%[1]s/auth.conf";
Dir::Etc::netrcparts "%[1]s/empty";
Dir::Etc::sourcelist "/dev/null";
Dir::Etc::sourceparts "%[1]s/sources";
Dir::State "%[1]s";
Dir::State::status "/dev/null";
Dir::Cache "%[1]s";
`

// settings are the rest of apt's configuration. Their arguments are apt.lists and the architecture.
//
// The method "file" leaves symlinks to a repository's files, which could change after apt has verified them.
const settings = `
Dir::State::lists "%[1]s";
Dir::Cache::pkgcache "";
Dir::Cache::srcpkgcache "";
Dir::Bin::Methods::file "/usr/lib/apt/methods/copy";
APT::Architecture "%[2]s";
APT::Architectures { "%[2]s"; };
APT::Sandbox::User "root";
APT::Update::Error-Mode "any";
Acquire::AllowInsecureRepositories "false";
Acquire::AllowReleaseInfoChange "true";
Acquire::GzipIndexes "false";
Acquire::IndexTargets::deb-src::Sources::DefaultEnabled "false";
Acquire::Languages "none";
Acquire::Retries "1";
Acquire::http::Timeout "30";
`

// An apt runs apt's programs for one file of sources and one architecture. Files do not share an apt, because
// apt rejects all sources if one is malformed, or if two name different keys for one repository.
type apt struct {
	root         string
	dir          string // temporary; holds the configuration
	lists        string // holds the verified indexes
	source       sourceFile
	architecture string
}

// configure writes apt's configuration. Of the host's settings, it takes only those for the network.
func (a apt) configure(ctx context.Context, config aptConfig) error {
	for _, dir := range []string{a.dir + "/empty", a.dir + "/sources", a.lists + "/partial"} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return err
		}
	}
	isolated := fmt.Sprintf(isolation, a.dir, strings.TrimSuffix(a.root, "/"))
	for name, content := range map[string]string{
		"sources/" + filepath.Base(a.source.path): a.source.text,
		"auth.conf": a.source.auth + config.Auth,
		"host.conf": config.Settings + isolated,
	} {
		if err := safefs.WriteFile(filepath.Join(a.dir, name), []byte(content), 0o600); err != nil {
			return err
		}
	}
	network, err := a.run(ctx, "host.conf", "apt-config", "dump", "--no-empty", "Acquire::http", "Acquire::https", "Acquire::ForceIPv4", "Acquire::ForceIPv6")
	if err != nil {
		return err
	}
	text := isolated + fmt.Sprintf(settings, a.lists, a.architecture) + network
	return safefs.WriteFile(a.dir+"/apt.conf", []byte(text), 0o600)
}

// update downloads and verifies the indexes. After an error, apt keeps those that it has verified earlier.
func (a apt) update(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, updateTimeout)
	defer cancel()
	_, err := a.run(ctx, "apt.conf", "apt-get", "-qq", "-o", "pkgCacheFile::Generate=false", "update")
	return err
}

// verifiedIndexes returns the URL of the repository for each index file whose signature apt has verified.
func (a apt) verifiedIndexes(ctx context.Context) (map[string]string, error) {
	output, err := a.run(ctx, "apt.conf", "apt-get", "indextargets", "--format", "$(REPO_URI)\t$(FILENAME)", "Created-By: Packages", "Trusted: yes")
	indexes := map[string]string{}
	for line := range strings.Lines(output) {
		repository, file, _ := strings.Cut(strings.TrimSpace(line), "\t")
		indexes[file] = repository
	}
	return indexes, err
}

// download fetches a build to the new file target, and stops at the build's size. It verifies no digest.
func (a apt) download(ctx context.Context, b build, target string) error {
	ctx, cancel := context.WithTimeout(ctx, downloadTimeout)
	defer cancel()
	path := (&url.URL{Path: b.filename}).EscapedPath()
	path = strings.ReplaceAll(path, "+", "%2b") // as apt does, because S3 would read a space
	size := "Checksum-FileSize:" + strconv.FormatInt(b.size, 10)
	repository, options, err := a.hideURL(b.repository)
	if err != nil {
		return err
	}
	args := append(options, "-qq", "download-file", repository+path, target, size)
	_, err = a.run(ctx, "apt.conf", "/usr/lib/apt/apt-helper", args...)
	return err
}

// hideURL keeps a repository's URL out of the command line, because its path may hold a token. It puts the URL
// into a list of one mirror, and returns that list's URL with the options that make apt use it.
func (a apt) hideURL(repository string) (alias string, options []string, err error) {
	if !strings.HasPrefix(repository, "http") {
		return repository, nil, nil
	}
	mirrors := filepath.Join(a.dir, digest(repository))
	sources := mirrors + ".list" // apt accepts only the mirror lists that a source names
	alias = "mirror+file:" + mirrors + "/"
	if err := safefs.WriteFile(mirrors, []byte(repository+"\n"), 0o600); err != nil {
		return "", nil, err
	}
	if err := safefs.WriteFile(sources, []byte("deb "+alias+" ./\n"), 0o600); err != nil {
		return "", nil, err
	}
	return alias, []string{"-o", "Dir::Etc::sourcelist=" + sources, "-o", "Dir::Etc::sourceparts=" + a.dir + "/empty"}, nil
}

func (a apt) run(ctx context.Context, config, program string, args ...string) (string, error) {
	var stderr strings.Builder
	command := exec.CommandContext(ctx, program, args...)
	command.Env = append(os.Environ(), "APT_CONFIG="+filepath.Join(a.dir, config), "LC_ALL=C")
	command.Stderr = &stderr
	command.WaitDelay = time.Second
	output, err := command.Output()
	if err == nil {
		return string(output), nil
	}
	if ctx.Err() != nil {
		err = ctx.Err()
	}
	if message := a.firstProblem(stderr.String()); message != "" {
		return "", fmt.Errorf("%s: %s", a.source.path, message)
	}
	return "", fmt.Errorf("%s: %s: %w", a.source.path, program, err)
}

// firstProblem returns apt's first warning or error. It shortens each URL to its server, because the rest
// may hold a token, and hosts can read the message.
func (a apt) firstProblem(output string) string {
	message := regexp.MustCompile(`(?m)^[EW]: .*`).FindString(output)
	message = strings.ReplaceAll(message, a.dir+"/sources/", "")
	return regexp.MustCompile(`(://)(?:[^\s/]*@)?([^\s/]*)\S*`).ReplaceAllString(message, "$1$2")
}
