// SPDX-License-Identifier: Apache-2.0

package programfiles

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/safefs"
)

// gapRecord holds the most serious gap of this boot. The kernel keeps a rule that was deleted from its file.
const gapRecord = "/run/omen-agent/ima-gap.json"

// FindGap returns which programs the IMA policy of this boot leaves out, on a host that measures programs. It reads
// the policy's file, because most kernels do not reveal their rules.
func FindGap(root string) report.IMAGap {
	gap, recorded := findConfiguredGap(root), recordedGap(root)
	bySeverity := []report.IMAGapKind{report.GapNone, report.GapOverlay, report.GapUnknown, report.GapTmpfs}
	if slices.Index(bySeverity, recorded.Kind) > slices.Index(bySeverity, gap.Kind) {
		return recorded
	}
	return gap
}

// RecordGap makes [FindGap] return at least this gap until the next boot.
func RecordGap(root string, gap report.IMAGap) error {
	if gap.Kind == report.GapNone || gap == recordedGap(root) {
		return nil
	}
	text, _ := json.Marshal(gap) // strings can be encoded
	return safefs.WriteFile(filepath.Join(root, gapRecord), text, 0o600)
}

func recordedGap(root string) (gap report.IMAGap) {
	text, _ := safefs.ReadFile(filepath.Join(root, gapRecord), maxFileSize)
	_ = json.Unmarshal(text, &gap) // without a record, the files decide
	return gap
}

// findConfiguredGap evaluates the first policy that a boot loads, because most kernels accept no second one.
func findConfiguredGap(root string) report.IMAGap {
	for _, path := range []string{dracutPolicyFile, systemdPolicyFile, policyFile} {
		text, err := safefs.ReadFile(filepath.Join(root, path), maxFileSize)
		if safefs.IgnoreNotExist(err) != nil {
			return report.IMAGap{Kind: report.GapUnknown}
		}
		if rules := parseRules(string(text)); len(rules) > 0 {
			gap := findGap(rules)
			gap.File = path
			return gap
		}
	}
	return findBuiltInGap(root)
}

// findBuiltInGap evaluates the kernel's policy "tcb", which exempts programs in tmpfs before Linux 6.14.
func findBuiltInGap(root string) report.IMAGap {
	commandLine, _ := safefs.ReadFile(filepath.Join(root, "/proc/cmdline"), maxFileSize)
	release, _ := safefs.ReadFile(filepath.Join(root, "/proc/sys/kernel/osrelease"), maxFileSize)
	options := strings.Fields(string(commandLine))
	i := slices.IndexFunc(options, selectsTCB)
	var major, minor int
	if _, err := fmt.Sscanf(string(release), "%d.%d", &major, &minor); err != nil || i < 0 {
		return report.IMAGap{Kind: report.GapUnknown}
	}
	if slices.Compare([]int{major, minor}, []int{6, 14}) >= 0 {
		return report.IMAGap{Kind: report.GapNone}
	}
	gap := report.NewIMAGap(report.GapTmpfs, options[i])
	gap.File = "/proc/cmdline"
	return gap
}

func selectsTCB(option string) bool {
	names, isPolicy := strings.CutPrefix(option, "ima_policy=")
	isNamed := slices.Contains(strings.Split(strings.Trim(names, `"`), "|"), "tcb")
	return option == "ima_tcb" || (isPolicy && isNamed)
}
