// SPDX-License-Identifier: Apache-2.0

// Package rival keeps the import path of an earlier release working. It finds other jobs that
// write the same certificates.
//
// Deprecated: This package is an implementation detail of omen-agent. It gets no new features.
package rival

import (
	"errors"
	"strings"

	"funlab.casa/omen/internal/host/conflict"
	"funlab.casa/omen/internal/util/errhint"
)

// Rival is a conflicting job, such as a cron job or timer, that also writes the certificates.
type Rival = conflict.Job

// Search configures where to look for conflicting jobs.
type Search = conflict.Search

// Token is a secret that was found in the files of a conflicting job.
type Token = conflict.StaticToken

// ErrActive means that an enabled job also writes the same certificates.
var ErrActive = errors.New("another job renews the certificates on this host")

// Refusal returns an error that wraps ErrActive and lists the active jobs, with a hint for each
// job. It returns nil if no job is active. omen-agent itself does not stop because of a
// conflicting job.
func Refusal(jobs []Rival) error {
	var descriptions, hints []string
	for _, r := range jobs {
		if r.Active {
			descriptions = append(descriptions, r.String())
			hints = append(hints, r.Disable)
		}
	}
	if len(descriptions) == 0 {
		return nil
	}
	return errhint.Errorf(strings.Join(hints, "; "), "%w: %s", ErrActive, strings.Join(descriptions, "; "))
}
