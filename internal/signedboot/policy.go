// SPDX-License-Identifier: Apache-2.0

package signedboot

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// maxRecorded limits each list in [Recorded]. It leaves room for at least two boots.
const maxRecorded = 2 * max(maxSigners, maxTexts)

// The names of the two checks, as they appear in a boot verdict.
const (
	CheckSigners = "boot-signers"
	CheckOptions = "boot-options"
)

// Policy is the signed boot policy of one host.
type Policy struct {
	Settings
	Recorded Recorded `json:"recorded"`
}

// Recorded holds the facts of the boots that an operator has accepted, oldest first.
type Recorded struct {
	Signers      []string `json:"signers,omitempty"`
	CommandLines []string `json:"command_lines,omitempty"`
	OtherSteps   []string `json:"other_steps,omitempty"`
	// WithoutCommandLine is true if an accepted boot measured no command line.
	WithoutCommandLine bool `json:"without_command_line,omitempty"`
	// Version selects the comparison, see currentVersion. Version 0 must stay omitted, because the
	// plugin discards its cached verdict if the policy's JSON changes.
	Version int `json:"version,omitempty"`
}

// Escaped is like [Facts.Escaped].
func (r Recorded) Escaped() Recorded {
	r.CommandLines = escapeAll(r.CommandLines)
	r.OtherSteps = escapeAll(r.OtherSteps)
	return r
}

// Status is a policy without its recorded facts, which are too large for a list of hosts.
type Status struct {
	Settings
	Enforced bool `json:"enforced"`
}

// IsEnforced reports whether the host has a policy that refuses logins. The receiver may be nil.
func (s *Status) IsEnforced() bool { return s != nil && s.Enforced }

// IsEnforced reports whether an operator has accepted a first boot. Until then, the policy only
// collects facts. The receiver may be nil.
func (p *Policy) IsEnforced() bool { return p != nil && len(p.Recorded.Signers) > 0 }

// Accept records the facts of a boot. Earlier boots stay accepted until a list is full.
func (p *Policy) Accept(f *Facts) error {
	if f.Problem != "" {
		return errors.New(f.Problem)
	}
	r := &p.Recorded
	r.Signers = appendRecent(r.Signers, f.Signers.IDs())
	r.CommandLines = appendRecent(r.CommandLines, f.CommandLines)
	r.OtherSteps = appendRecent(r.OtherSteps, f.OtherSteps)
	r.WithoutCommandLine = r.WithoutCommandLine || len(f.CommandLines) == 0
	if f.CanUpgradeRecord() {
		r.Version = currentVersion
	}
	return nil
}

func appendRecent(list, added []string) []string {
	list = append(without(list, added), added...)
	return list[max(0, len(list)-maxRecorded):]
}

func without(list, excluded []string) []string {
	return slices.DeleteFunc(slices.Clone(list), func(item string) bool { return slices.Contains(excluded, item) })
}

// A Violation is one reason to refuse a boot.
type Violation struct {
	Check string
	// Text is printable ASCII. For CheckOptions it quotes the command line, so logs and alerts need [Redact].
	Text string

	remedy Settings // additional settings that may remove the violation
}

const unmeasuredText = "the boot loader no longer measures the kernel command line"

// Redact returns the text of a finding of the given check, without anything from the kernel command
// line. Even the names of options are left out, because a word inside a quoted password looks like one.
func Redact(check, text string) string {
	switch {
	case check == CheckOptions && text != unmeasuredText:
		return "the kernel command line or the boot loader's steps have changed"
	case strings.Contains(text, "grub_cmd"): // older plugins could store a GRUB command as a component's name
		return "a boot component is not in any current baseline"
	}
	return text
}

// Evaluate returns the reasons to refuse a boot, or nil if the policy accepts the boot.
func (p *Policy) Evaluate(f *Facts) (violations []Violation) {
	if f.Problem != "" || len(f.Signers) == 0 {
		return []Violation{{Check: CheckSigners, Text: cmp.Or(f.Problem, "the boot has no signer")}}
	}
	for _, id := range f.Signers.Except(slices.Concat(p.Recorded.Signers, p.Signers)) {
		violations = append(violations, Violation{CheckSigners, "new signer " + f.Signers.Label(id), Settings{Signers: []string{id}}})
	}
	if len(f.CommandLines) == 0 && !p.Recorded.WithoutCommandLine {
		violations = append(violations, Violation{Check: CheckOptions, Text: unmeasuredText})
	}
	filter := p.optionFilter()
	var accepted [][]string
	if p.Recorded.acceptsEmptyLine(f) {
		accepted = append(accepted, nil)
	}
	for _, line := range p.Recorded.CommandLines {
		accepted = append(accepted, filter(line))
	}
	for _, line := range f.CommandLines {
		options := filter(line)
		if !slices.ContainsFunc(accepted, func(other []string) bool { return slices.Equal(options, other) }) {
			violations = append(violations, compareWithNearest(options, accepted))
		}
	}
	for _, step := range slices.DeleteFunc(slices.Clone(f.OtherSteps), p.Recorded.acceptsStep) {
		violations = append(violations, Violation{Check: CheckOptions, Text: "new " + f.describeStep(step)})
	}
	return violations
}

// compareWithNearest describes how options differ from the most similar accepted command line.
func compareWithNearest(options []string, accepted [][]string) Violation {
	added := options
	var removed, nearest []string
	for i, other := range accepted {
		extra := without(options, other)
		missing := without(other, options)
		if i == 0 || len(extra)+len(missing) <= len(added)+len(removed) {
			added = extra
			removed = missing
			nearest = other
		}
	}
	var changes []string
	if len(added) > 0 {
		changes = append(changes, fmt.Sprintf("added %+q", strings.Join(added, " ")))
	}
	if len(removed) > 0 {
		changes = append(changes, fmt.Sprintf("removed %+q", strings.Join(removed, " ")))
	}
	// The order matters, because the last value of an option usually wins, and quotes can swallow an option.
	if !slices.Equal(without(options, added), without(nearest, removed)) {
		changes = append(changes, fmt.Sprintf("reordered or repeated options in %+q", strings.Join(options, " ")))
	}
	if len(changes) == 0 {
		changes = append(changes, "no accepted boot has measured one")
	}
	return Violation{CheckOptions, "kernel command line: " + strings.Join(changes, ", "), Settings{Options: slices.Concat(added, removed)}}
}

// SettingsToAccept returns the lines for fleet.toml with which the policy would accept a boot. It
// returns nil if no setting is needed, or if no safe setting can accept the boot. Of the kernel's options,
// it suggests only the known volatile ones, because many others open a root shell.
func (p *Policy) SettingsToAccept(f *Facts) (lines []string) {
	relaxed := *p
	for _, v := range p.Evaluate(f) {
		relaxed.Signers = append(without(relaxed.Signers, v.remedy.Signers), v.remedy.Signers...)
		options := volatilePatterns(v.remedy.Options)
		relaxed.Options = append(without(relaxed.Options, options), options...)
	}
	if relaxed.Check() != nil || len(relaxed.Evaluate(f)) > 0 {
		return nil
	}
	if len(relaxed.Signers) > len(p.Signers) {
		lines = append(lines, FormatSetting("boot_signers", relaxed.Signers))
	}
	if len(relaxed.Options) > len(p.Options) {
		lines = append(lines, FormatSetting("boot_options", relaxed.Options))
	}
	return lines
}

// FormatSetting formats a valid list of [Settings] as a line of TOML.
func FormatSetting(key string, values []string) string {
	quoted := make([]string, len(values))
	for i, value := range values {
		quoted[i] = strconv.Quote(value)
	}
	return key + " = [" + strings.Join(quoted, ", ") + "]"
}
