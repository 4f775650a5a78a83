// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"funlab.casa/omen/internal/util/sysquery"
)

// ErrOldAgent means that the agent is older than rust-keylime 0.2.9 or that its
// version is not known: with an EC key each of its quotes would fail.
var ErrOldAgent = errors.New("agent cannot use an EC key")

// OldAgentRemedy is the way from an agent that is too old to one with a key of ours.
const OldAgentRemedy = "install rust-keylime 0.2.10 or later, start it once with the key that it has, and renew when it is attested: " +
	"from its first start on it keeps that key for payloads. With 0.2.9, or with a new key at once, an attested agent can fail for good (invalid_pcr_16). " +
	"Of an agent that no package owns, say its version: agent_version = \"0.2.10\" in [[certificate]]"

// UnknownAgentRemedy is for an agent whose version neither it nor a package reveals.
const UnknownAgentRemedy = "if you built the agent from source, state its version: agent_version = \"0.2.9\" for this host in fleet.toml, " +
	"or in its [[certificate]] in agent.toml. If it is older than 0.2.9, install rust-keylime 0.2.10 or later, " +
	"start it once with the key that it has, and renew when it is attested"

// firstECRelease is the first release of rust-keylime that attests with an EC key. Distributions count
// builds after the release before it by their commits.
var (
	firstECRelease       = []int{0, 2, 9}
	lastReleaseWithoutEC = []int{0, 2, 8}
	firstECBuild         = 67
	snapshotPattern      = regexp.MustCompile(`^[+^](?:git)?([0-9]{1,4})(?:[^0-9].*)?$`) // 0.2.8+96, 0.2.8^96.gitbec5d94
)

// releasePattern matches a version as packages write it: epoch, three numbers, rest.
var releasePattern = regexp.MustCompile(`^(?:[0-9]+:)?v?([0-9]{1,6})\.([0-9]{1,6})\.([0-9]{1,6})((?:[^0-9].*)?)$`)

// UsesEC reports whether a rust-keylime of this version, no pre-release, attests with an EC
// key.
func UsesEC(version string) (bool, error) {
	parts := releasePattern.FindStringSubmatch(strings.TrimSpace(version))
	if parts == nil {
		return false, fmt.Errorf("version %q is not of the form 0.2.9", version)
	}
	numbers := make([]int, 3)
	for i := range numbers {
		numbers[i], _ = strconv.Atoi(parts[i+1]) //nolint:errcheck // at most six digits
	}
	if snapshot := snapshotPattern.FindStringSubmatch(parts[4]); snapshot != nil && slices.Equal(numbers, lastReleaseWithoutEC) {
		commits, err := strconv.Atoi(snapshot[1])
		return commits >= firstECBuild, err
	}
	if order := slices.Compare(numbers, firstECRelease); order != 0 {
		return order > 0, nil
	}
	return !strings.HasPrefix(parts[4], "~") && !strings.Contains(parts[4], "-rc"), nil
}

// APIUsesEC judges what an agent answers to /version over plain HTTP: the list
// supported_versions, and API 2.5, first appeared in 0.2.9; 0.2.8 stops at 2.2.
func APIUsesEC(version string, supportedVersions []string) bool {
	if len(supportedVersions) > 0 {
		return true
	}
	major, minor, _ := strings.Cut(version, ".")
	majorNum, err := strconv.Atoi(major)
	minorNum, minorErr := strconv.Atoi(minor)
	return err == nil && minorErr == nil && slices.Compare([]int{majorNum, minorNum}, []int{2, 5}) >= 0
}

// errNotPackaged means that no package of the Rust agent owns a file.
var errNotPackaged = errors.New("no package of rust-keylime owns it")

// PackageVersion returns the version of the rust-keylime package that owns the
// executable path, asked of dpkg or rpm. The Python agent's numbers mean
// something else, so a package without "rust" in its name does not count.
func PackageVersion(ctx context.Context, root, path string) (string, error) {
	if !strings.HasPrefix(path, "/") || strings.ContainsAny(path, `*?[]\`) {
		return "", errNotPackaged // dpkg-query takes patterns
	}
	version, err := debianVersion(ctx, root, path)
	if err == nil {
		return version, nil
	}
	return rpmVersion(ctx, root, path)
}

func debianVersion(ctx context.Context, root, path string) (string, error) {
	owner, err := sysquery.Run(ctx, "/usr/bin/dpkg-query", withRootFlag(root, "--search", path)...)
	if err != nil {
		return "", err
	}
	name, _, found := strings.Cut(owner, ": ")
	if !found || !strings.Contains(name, "rust") || strings.ContainsAny(name, ", \n") {
		return "", errNotPackaged
	}
	return sysquery.Run(ctx, "/usr/bin/dpkg-query", withRootFlag(root, "--show", "--showformat=${Version}", "--", name)...)
}

func rpmVersion(ctx context.Context, root, path string) (string, error) {
	output, err := sysquery.Run(ctx, "/usr/bin/rpm", withRootFlag(root, "--query", "--file", "--queryformat", "%{NAME} %{VERSION}\n", "--", path)...)
	if err != nil {
		return "", err
	}
	name, version, found := strings.Cut(strings.TrimSpace(output), " ")
	if !found || !strings.Contains(name, "rust") || strings.Contains(version, "\n") {
		return "", errNotPackaged
	}
	return version, nil
}

// withRootFlag puts the option for another root first, where it is another.
func withRootFlag(root string, args ...string) []string {
	if root == "/" {
		return args
	}
	return append([]string{"--root=" + root}, args...)
}
