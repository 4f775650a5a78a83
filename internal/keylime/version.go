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

// ErrOldAgent means that the Keylime agent is older than rust-keylime 0.2.9, or that its version is
// unknown. With an EC key, every quote of an older agent fails.
var ErrOldAgent = errors.New("the Keylime agent cannot use an EC key")

// OldAgentHint explains how to upgrade a Keylime agent that is too old for an EC key.
const OldAgentHint = "install a rust-keylime newer than 0.2.10, start it once with its current key, and renew after it has been attested. " +
	"It then keeps that key for payloads. If you use 0.2.9 or an unpatched 0.2.10, or change the key right away, an attested agent can fail (invalid_pcr_16) until you add it to the verifier again. " +
	`If the agent was not installed from a package, set agent_version in its [[certificate]]`

// UnknownAgentHint is the hint for a Keylime agent whose version cannot be determined from its API
// or its package.
const UnknownAgentHint = `if you built the Keylime agent from source, state its version, for example agent_version = "0.2.9", for this host in fleet.toml ` +
	"or in its [[certificate]] in agent.toml. If it is older than 0.2.9, install a rust-keylime newer than 0.2.10, " +
	"start it once with its current key, and renew after it has been attested"

// firstECRelease is the first release of rust-keylime that can attest with an EC key. Distributions
// also ship snapshots of the preceding release, numbered by commit count. Those support EC keys
// from firstECBuild on.
var (
	firstECRelease       = []int{0, 2, 9}
	lastReleaseWithoutEC = []int{0, 2, 8}
	firstECBuild         = 67
	snapshotPattern      = regexp.MustCompile(`^[+^](?:git)?([0-9]{1,4})(?:[^0-9].*)?$`) // matches the suffix of 0.2.8+96 or 0.2.8^96.gitbec5d94
)

// releasePattern matches a package version: an optional epoch, three numbers and a suffix.
var releasePattern = regexp.MustCompile(`^(?:[0-9]+:)?v?([0-9]{1,6})\.([0-9]{1,6})\.([0-9]{1,6})((?:[^0-9].*)?)$`)

// UsesEC reports whether this version of rust-keylime can attest with an EC key. It returns false
// for pre-releases of 0.2.9.
func UsesEC(version string) (bool, error) {
	parts := releasePattern.FindStringSubmatch(strings.TrimSpace(version))
	if parts == nil {
		return false, fmt.Errorf("version %q is not of the form 0.2.9", version)
	}
	numbers := make([]int, 3)
	for i := range numbers {
		numbers[i], _ = strconv.Atoi(parts[i+1]) //nolint:errcheck // releasePattern allows at most six digits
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

// APIUsesEC reports whether a Keylime agent supports EC keys, based on its response to /version
// over plain HTTP. The supported_versions list and API 2.5 first appeared in 0.2.9. The highest API
// of 0.2.8 is 2.2.
func APIUsesEC(version string, supportedVersions []string) bool {
	if len(supportedVersions) > 0 {
		return true
	}
	major, minor, _ := strings.Cut(version, ".")
	majorNum, err := strconv.Atoi(major)
	minorNum, minorErr := strconv.Atoi(minor)
	return err == nil && minorErr == nil && slices.Compare([]int{majorNum, minorNum}, []int{2, 5}) >= 0
}

// errNotPackaged means that a file does not belong to a rust-keylime package.
var errNotPackaged = errors.New("the file does not belong to a rust-keylime package")

// PackageVersion queries dpkg or rpm for the version of the rust-keylime package that owns the
// executable at path. It ignores packages without "rust" in their name, because the Python agent
// has unrelated version numbers.
func PackageVersion(ctx context.Context, root, path string) (string, error) {
	if !strings.HasPrefix(path, "/") || strings.ContainsAny(path, `*?[]\`) {
		return "", errNotPackaged // dpkg-query would treat such a path as a pattern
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

// withRootFlag prepends --root to args, unless root is "/".
func withRootFlag(root string, args ...string) []string {
	if root == "/" {
		return args
	}
	return append([]string{"--root=" + root}, args...)
}
