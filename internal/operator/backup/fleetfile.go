// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"encoding/json/v2"
	"fmt"
	"slices"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/safefs"
)

// AppliedFleetsFile has the files that root applied on this machine, from the time before OpenBao stored them.
// Nothing writes it.
const AppliedFleetsFile = "/var/lib/omen/applied-fleets.json"

// An AppliedFleet is one entry of [AppliedFleetsFile].
type AppliedFleet struct {
	Address   string `json:"address"` // may be that of another site, such as staging
	Namespace string `json:"namespace"`
	Path      string `json:"path"`
	Content   []byte `json:"content"`
}

// ParseAppliedFleets returns the entries of [AppliedFleetsFile], newest first. text is nil for a missing file.
func ParseAppliedFleets(text []byte) ([]AppliedFleet, error) {
	if text == nil {
		return nil, nil
	}
	var applied struct {
		Files []AppliedFleet `json:"files"`
	}
	if err := json.Unmarshal(text, &applied); err != nil {
		return nil, fmt.Errorf("%s: %w", AppliedFleetsFile, err)
	}
	slices.Reverse(applied.Files)
	return applied.Files, nil
}

// hasAllFleetFiles reports whether OpenBao is known to have a newer file for each entry of [AppliedFleetsFile].
func (m Machine) hasAllFleetFiles(bao *openbao.Client) bool {
	text, readErr := readOptional(m.Path(AppliedFleetsFile))
	applied, parseErr := ParseAppliedFleets(text)
	isLacking := func(fleet AppliedFleet) bool {
		return !bao.Child().WithNamespace(fleet.Namespace).FindMounts().Changes().HasFleetFile
	}
	return readErr == nil && parseErr == nil && !slices.ContainsFunc(applied, isLacking)
}

// readOptional returns nil for a file that does not exist.
func readOptional(path string) ([]byte, error) {
	content, err := safefs.ReadFile(path, maxFileSize)
	return content, safefs.IgnoreNotExist(err)
}
