// SPDX-License-Identifier: Apache-2.0

package aptgate

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/util/termsafe"
)

// A crowdedError is a failure that a list with fewer incoming packages may avoid.
type crowdedError struct{ error }

func isCrowded(err error) bool { return errors.As(err, new(crowdedError)) }

// verdict applies the answer to the stored list, and records what that answer allows.
func (q *request) verdict() error {
	if !q.current.isChecked() { // the controller assigns no policy for a list that is not ready
		return nil
	}
	answer := q.current.answer()
	var reasons []string
	isOverLimit := false
	for _, refused := range answer.Refused {
		if namesPackage(q.files, refused.Package) {
			reasons = append(reasons, fmt.Sprintf("%s %s %s", refused.Name, refused.Version, refused.Reason.Describe()))
			isOverLimit = isOverLimit || refused.Reason == keylimestate.RefusedLimit
		}
	}
	if isOverLimit {
		return crowdedError{errors.New(strings.Join(reasons, "; "))}
	}
	if len(reasons) > 0 {
		return errors.New(strings.Join(reasons, "; "))
	}
	// Incoming packages come first, so an answer that names any other package has left none of them out.
	isOther := func(r keylimestate.Refusal) bool { return !namesPackage(q.current.list.Incoming, r.Package) }
	namesAllIncoming := answer.RefusedCount <= len(answer.Refused) || slices.ContainsFunc(answer.Refused, isOther)
	if !namesAllIncoming {
		return crowdedError{fmt.Errorf("the tenant's host has refused %s", termsafe.Count(answer.RefusedCount, "package"))}
	}
	q.record.Allowed = allowance{Time: time.Now()}
	for _, f := range q.current.list.Incoming {
		isRefused := slices.ContainsFunc(answer.Refused, func(r keylimestate.Refusal) bool { return r.Package == f.Package })
		if !isRefused {
			q.record.Allowed.Digests = append(q.record.Allowed.Digests, f.SHA256)
		}
	}
	return nil
}

func namesPackage(files []packagelist.File, p packagelist.Package) bool {
	return slices.ContainsFunc(files, func(f packagelist.File) bool { return f.Package == p })
}
