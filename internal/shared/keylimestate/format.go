// SPDX-License-Identifier: Apache-2.0

package keylimestate

import (
	"encoding/json"
	"slices"
)

// CurrentFormat is the value of [Fleet.Format] in this version of the auth method. An auth method
// without that field accepts only the original format, and rejects a report with any later addition.
const CurrentFormat = 2

// InOriginalFormat returns s without the additions of [CurrentFormat].
func (s Status) InOriginalFormat() Status {
	s.Findings = Findings{}
	if !slices.Contains(originalCauses, s.Cause) {
		s.Cause = CauseRefused
	}
	return s
}

// By default, an OpenBao listener accepts 1,000 JSON strings in a request, including keys. These
// limits keep a report in the original format below that.
const (
	// UpdatesPerReport is the number of updates that the controller sends at once.
	UpdatesPerReport = 20

	maxOriginalUnknownMachines = 60
)

// Encode returns the body of the request for an auth method with the given [Fleet.Format]. In the
// current format, the report is a single JSON string.
func (r Report) Encode(format int) ([]byte, error) {
	if format < CurrentFormat {
		r.SuspendQuarantines = false
		r.Unknown = r.Unknown[:min(len(r.Unknown), maxOriginalUnknownMachines)]
		if r.Poll != nil {
			r.Poll = &Poll{Interval: r.Poll.Interval, Error: r.Poll.Error}
		}
		return json.Marshal(r)
	}
	text, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}
	return json.Marshal(map[string]string{"report": string(text)})
}
