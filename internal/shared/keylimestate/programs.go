// SPDX-License-Identifier: Apache-2.0

package keylimestate

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/packagelist"
)

const (
	// LocalPolicy holds the operator's additions for the hosts whose settings name no policy. If the
	// verifier lacks it, there are no additions.
	LocalPolicy = "omen-local"

	// HostPolicyPrefix starts the name of each policy that the controller builds for one host.
	HostPolicyPrefix = "omen-host-"

	// ProgramsMetadata is the key in a token's metadata that only a host with [Settings.Programs] has. Its
	// value is the digest of the host's stored package list, or [NoList].
	ProgramsMetadata = "programs"
	// NoList is the value of [ProgramsMetadata] while OpenBao has no list from the host.
	NoList = "none"

	// MaxListed is the maximum length of each list in [Programs].
	MaxListed = 20
	// maxProgramsSize is the maximum size of Programs as JSON. Hosts choose its names and paths, and
	// must not be able to push a report over [MaxReportSize].
	maxProgramsSize = 8 << 10
)

// PackagesPath returns the API path of a host's package list, given the mount path of the auth method. The
// host writes the list's text in the field "list". A read returns that text only with the parameter text=true.
// Both return a [PackageStatus].
func PackagesPath(mount, host string) string { return mount + "/host/" + host + "/packages" }

// HostPolicyName returns the name of the runtime policy of the host with the given TPM. It omits the ID's
// algorithm, with which the name would be too long for [ValidPolicyName].
func HostPolicyName(id attest.TPMID) string {
	return HostPolicyPrefix + strings.TrimPrefix(string(id), "sha256-")
}

// IsHostPolicy reports whether name has the form of [HostPolicyName]. A site's own policies may have the prefix too.
func IsHostPolicy(name string) bool {
	id, hasPrefix := strings.CutPrefix(name, HostPolicyPrefix)
	return hasPrefix && digestPattern.MatchString(id)
}

// Additions returns the name of the policy whose entries a host with [Settings.Programs] may run besides
// its packages.
func (s *Settings) Additions() string { return cmp.Or(s.Policy, LocalPolicy) }

// WantsPrograms reports whether the host has [Settings.Programs].
func (r Record) WantsPrograms() bool { return r.Settings != nil && r.Settings.Programs }

// AdditionsIndexFile holds an [AdditionsIndex] on the tenant's host.
const AdditionsIndexFile = "/run/omen-agent/additions.json"

// An AdditionsIndex names the additions of each host's own policy, which otherwise only the whole policy tells.
type AdditionsIndex struct {
	ValidUntil   time.Time         `json:"valid_until"`
	ByHostPolicy map[string]string `json:"by_host_policy"`
}

// PackageStatus is the response to a request to [PackagesPath].
type PackageStatus struct {
	// A write stores nothing unless the host is enabled and not quarantined.
	Enabled     bool `json:"enabled"` // whether the host has Settings.Programs
	Quarantined bool `json:"quarantined"`

	Digest string    `json:"digest"`           // of the stored list; empty if there is none
	Answer *Programs `json:"answer,omitempty"` // nil until the controller has reported; it may be about an earlier list
	List   string    `json:"list,omitempty"`   // the text that Digest belongs to, only on request
	// Outage says why the controller can give no answer, if OpenBao knows.
	Outage string `json:"outage,omitempty"`
}

// Stage is a host's progress towards a runtime policy of its own.
type Stage string

// The possible values of [Stage].
const (
	StageNoList     Stage = "no-list"    // the host has not sent its package list
	StageResolving  Stage = "resolving"  // the tenant's host is downloading the packages
	StageUnresolved Stage = "unresolved" // Programs.Refused names packages that the host has
	StageReboot     Stage = "reboot"     // the IMA log lists no programs
	StageSHA1       Stage = "sha1"       // the IMA log does not use SHA-256
	StageUnlisted   Stage = "unlisted"   // the policy would lack Programs.Paths, from the log or the stray paths
	StageBlocked    Stage = "blocked"    // Programs.Detail names another obstacle
	StageAssigning  Stage = "assigning"  // the checks have passed; the controller awaits a ready list, or assigns the policy
	StageChecked    Stage = "checked"    // the policy is assigned
)

var stages = []Stage{
	StageNoList, StageResolving, StageUnresolved, StageReboot, StageSHA1, StageUnlisted, StageBlocked, StageAssigning, StageChecked,
}

// Programs is the controller's answer to a host's package list.
type Programs struct {
	Stage Stage `json:"stage"`
	// Assigned stays set from the first assignment until the setting or the TPM goes. The stage can still be
	// an earlier one, as while the Keylime agent waits to be added again.
	Assigned bool `json:"assigned,omitempty"`
	// Detail names the obstacle of [StageBlocked]. In another stage, it says why the latest list has no answer yet.
	Detail string `json:"detail,omitempty"`
	// Downloads is set while packages of the latest list are pending.
	Downloads DownloadState `json:"downloads,omitempty"`

	// List is the digest of the last list that is answered. Each of its packages is refused, or is in the
	// policy that the verifier applies.
	List string `json:"list,omitempty"`
	// Additions is the digest of the additions that the host's stored policy has.
	Additions string `json:"additions,omitempty"`
	// PublicExclusion is set if the additions have an exclusion under which every user may run any program.
	PublicExclusion PublicExclusion `json:"public_exclusion,omitzero"`
	// ListFormat is the controller's [packagelist.Format]. An earlier controller does not report it.
	ListFormat int `json:"list_format,omitempty"`

	Refused      []Refusal `json:"refused,omitempty"` // the first of RefusedCount
	RefusedCount int       `json:"refused_count,omitempty"`
	Paths        []string  `json:"paths,omitempty"` // the first of PathCount; escape them for display
	PathCount    int       `json:"path_count,omitempty"`
	UserJobs     []string  `json:"user_jobs,omitempty"` // the first of the list's UserJobs that the policy lacks; escape them too
}

// DownloadState says why packages are pending.
type DownloadState string

// The possible values of [DownloadState].
const (
	DownloadsRunning DownloadState = "running" // a part of every update
	DownloadsFailing DownloadState = "failing" // Programs.Detail has the error
)

// PublicExclusion is an exclusion for any name in a place where every user can create programs.
type PublicExclusion struct {
	Pattern string `json:"pattern"`
	Prefix  string `json:"prefix,omitempty"` // such as /tmp/; empty if Omen cannot evaluate the pattern
}

// Refusal is a package that a host's policy does not allow.
type Refusal struct {
	packagelist.Package
	Reason RefusalReason `json:"reason"`
}

// RefusalReason says why a package is refused.
type RefusalReason string

// The possible values of [RefusalReason].
const (
	RefusedUnknown    RefusalReason = "unknown"    // neither a signed source nor the additions have this version
	RefusedRebuilt    RefusalReason = "rebuilt"    // the host's file differs from each known build of this version
	RefusedLimit      RefusalReason = "limit"      // the host has exceeded its digests or its downloads
	RefusedUnreadable RefusalReason = "unreadable" // the signed file is not a package that Omen can read
)

var refusalReasons = []RefusalReason{RefusedUnknown, RefusedRebuilt, RefusedLimit, RefusedUnreadable}

// Describe returns a phrase that follows the name of a package.
func (r RefusalReason) Describe() string {
	switch r {
	case RefusedUnknown:
		return "is in no signed package source of the tenant's host"
	case RefusedRebuilt:
		return "differs from the signed package with that version"
	case RefusedLimit:
		return "exceeds the host's limit on programs or daily downloads"
	case RefusedUnreadable:
		return "cannot be unpacked by the tenant's host"
	}
	return "is refused"
}

// IsAssigned reports whether the controller has ever assigned the host's own policy. p may be nil.
func (p *Programs) IsAssigned() bool { return p != nil && (p.Assigned || p.Stage == StageChecked) }

// Equal reports whether two answers are the same. Either may be nil.
func (p *Programs) Equal(other *Programs) bool { return p.encode() == other.encode() }

func (p *Programs) encode() string {
	text, _ := json.Marshal(p) // strings and numbers can be encoded
	return string(text)
}

// Bounded returns a copy of p that is within the limits of a report. It raises each count to at least the
// length of its list, and then shortens the lists and Detail.
func (p Programs) Bounded() *Programs {
	p.RefusedCount = max(p.RefusedCount, len(p.Refused))
	p.PathCount = max(p.PathCount, len(p.Paths))
	p.Detail = shorten(p.Detail, MaxTextLength)
	p.PublicExclusion.Pattern = shorten(p.PublicExclusion.Pattern, MaxTextLength)
	p.Refused = slices.Clone(p.Refused[:min(len(p.Refused), MaxListed)])
	p.Paths = firstPaths(p.Paths, MaxListed, packagelist.MaxPathLength)
	p.UserJobs = firstPaths(p.UserJobs, MaxListed, packagelist.MaxPathLength)
	for len(p.encode()) > maxProgramsSize && len(p.UserJobs) > 0 {
		p.UserJobs = p.UserJobs[:len(p.UserJobs)-1]
	}
	for len(p.encode()) > maxProgramsSize && len(p.Paths) > 0 {
		p.Paths = p.Paths[:len(p.Paths)-1]
	}
	for len(p.encode()) > maxProgramsSize && len(p.Refused) > 0 {
		p.Refused = p.Refused[:len(p.Refused)-1]
	}
	return &p
}

// firstPaths returns a copy of at most count paths, each with at most length bytes.
func firstPaths(paths []string, count, length int) []string {
	paths = slices.Clone(paths[:min(len(paths), count)])
	for i, path := range paths {
		paths[i] = shorten(path, length)
	}
	return paths
}

// shorten returns at most limit bytes of valid UTF-8, which JSON carries unchanged.
func shorten(text string, limit int) string {
	text = strings.ToValidUTF8(text, string(utf8.RuneError))
	return strings.ToValidUTF8(text[:min(len(text), limit)], "")
}

func (p *Programs) check() error {
	return fieldValidity{
		"stage":         slices.Contains(stages, p.Stage),
		"detail":        len(p.Detail) <= MaxTextLength,
		"list":          emptyOrValid(p.List, digestPattern.MatchString),
		"additions":     emptyOrValid(p.Additions, digestPattern.MatchString),
		"list_format":   p.ListFormat >= 0,
		"downloads":     slices.Contains([]DownloadState{"", DownloadsRunning, DownloadsFailing}, p.Downloads),
		"refused":       len(p.Refused) <= MaxListed && !slices.ContainsFunc(p.Refused, Refusal.isInvalid),
		"refused_count": p.RefusedCount >= len(p.Refused),
		"paths":         len(p.Paths) <= MaxListed,
		"path_count":    p.PathCount >= len(p.Paths),
		"user_jobs":     len(p.UserJobs) <= MaxListed,
		"size":          len(p.encode()) <= maxProgramsSize,
	}.check("the answer to a package list")
}

func (r Refusal) isInvalid() bool { return !r.IsValid() || !slices.Contains(refusalReasons, r.Reason) }
