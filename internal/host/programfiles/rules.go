// SPDX-License-Identifier: Apache-2.0

package programfiles

import (
	"regexp"
	"slices"
	"strconv"
	"strings"

	"funlab.casa/omen/internal/shared/report"
)

// This file evaluates the text of an IMA policy, and does no I/O. The kernel applies the first rule that matches.

// A rule is a line of a policy that decides about measurements.
type rule struct {
	text       string
	measures   bool
	conditions []string
}

func parseRules(policy string) (rules []rule) {
	for line := range strings.Lines(policy) {
		words := strings.Fields(line)
		if len(words) > 0 && (words[0] == "measure" || words[0] == "dont_measure") {
			rules = append(rules, rule{text: strings.Join(words, " "), measures: words[0] == "measure", conditions: words[1:]})
		}
	}
	return rules
}

// An execution is the event of an account that runs a file of its own.
type execution struct {
	fileSystem fileSystem
	hook       string // the value of "func"
	id         uint64 // of the user and the group
}

type fileSystem struct {
	name  string
	magic uint64
}

// findGap returns the most serious kind of programs that the rules do not measure.
func findGap(rules []rule) report.IMAGap {
	if text, isExempt := findExemption(rules, fileSystem{"tmpfs", 0x01021994}); isExempt {
		return report.NewIMAGap(report.GapTmpfs, text)
	}
	if text, isExempt := findExemption(rules, fileSystem{"overlay", 0x794c7630}); isExempt {
		return report.NewIMAGap(report.GapOverlay, text)
	}
	return report.IMAGap{Kind: report.GapNone}
}

// findExemption returns the rule that exempts programs in a file system, or "" if no rule measures them.
func findExemption(rules []rule, fs fileSystem) (text string, isExempt bool) {
	const root, ordinaryUser = 0, 1000
	for _, e := range []execution{
		{fs, "BPRM_CHECK", ordinaryUser}, {fs, "BPRM_CHECK", root}, {fs, "MMAP_CHECK", ordinaryUser}, {fs, "MMAP_CHECK", root},
	} {
		i := slices.IndexFunc(rules, e.matches)
		if i < 0 && e.hook == "BPRM_CHECK" {
			return "", true
		}
		if i >= 0 && !rules[i].measures {
			return rules[i].text, true
		}
	}
	return "", false
}

func (e execution) matches(r rule) bool {
	return !slices.ContainsFunc(r.conditions, func(condition string) bool { return !e.meets(condition) })
}

var conditionPattern = regexp.MustCompile(`^(\w+)([=<>]?)(.*)$`)

// meets takes the label of a security module for one that the file lacks, as it does on a host with AppArmor.
func (e execution) meets(condition string) bool {
	parts := conditionPattern.FindStringSubmatch(condition)
	if parts == nil {
		return false
	}
	key, operator, value := parts[1], parts[2], parts[3]
	switch key {
	case "func":
		return strings.Replace(value, "FILE_MMAP", "MMAP_CHECK", 1) == e.hook
	case "mask":
		return strings.TrimPrefix(value, "^") == "MAY_EXEC"
	case "fsname":
		return value == e.fileSystem.name
	case "fsmagic":
		magic, err := strconv.ParseUint(strings.TrimPrefix(strings.ToLower(value), "0x"), 16, 64)
		return err == nil && magic == e.fileSystem.magic
	case "uid", "euid", "gid", "egid", "fowner", "fgroup":
		id, err := strconv.ParseUint(value, 10, 32)
		holds := map[string]bool{"=": e.id == id, "<": e.id < id, ">": e.id > id}
		return err == nil && holds[operator]
	case "template", "pcr", "digest_type", "permit_directio": // options, which restrict nothing
		return true
	}
	return false
}
