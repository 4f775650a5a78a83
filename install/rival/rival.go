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

// Rival is one thing that touches the certificates.
type Rival = conflict.Rival

// Search says where to look for it.
type Search = conflict.Search

// Token is a secret that lies in the files of one.
type Token = conflict.Token

// ErrActive means that something else touches the same certificates, and is switched on.
var ErrActive = errors.New("something else renews certificates here")

// Refusal is ErrActive with every active rival and how to switch it off, nil for none.
// omen-agent itself does not stop because of one.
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
