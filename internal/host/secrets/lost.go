// SPDX-License-Identifier: Apache-2.0

package secrets

import (
	"errors"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/shared/restoregap"
	"funlab.casa/omen/internal/util/errhint"
)

// errLost means that a restore has taken a secret out of OpenBao, or out of this host's policy.
var errLost = errors.New("was stored after the backup that OpenBao was restored from")

const onlyCopyHint = `see "Store a host's only copy again" in the manual (secrets.md)`

// lostIn returns the restore that has lost the value which this host has.
func (r *reader) lostIn(name string) (gap restoregap.Gap, isLost bool) {
	previous := r.previous[name]
	gaps := restoregap.Parse(r.session.Metadata[restoregap.Metadata])
	for _, gap := range slices.Backward(gaps) {
		if gap.Contains(previous.Created) {
			return gap, r.manager.mayHaveSecret(name)
		}
	}
	return gap, false
}

// checkLost returns errLost if what [reader.read] has returned would remove or replace a value that a restore has
// lost. Only an operator's change since that restore may do so. [reader.checkNotOlder] covers the value's own path.
func (r *reader) checkLost(name, kvPath string, values bao.Values, readErr error) error {
	gap, isLost := r.lostIn(name)
	heldPath := r.previous[name].Path
	_, requestFailed := errors.AsType[*bao.Error](readErr)
	if !isLost || requestFailed || kvPath == heldPath {
		return nil
	}
	if r.deletions[heldPath].Unix() > gap.To {
		return nil
	}
	isNewOwnValue := strings.HasPrefix(kvPath, "kv/hosts/") && time.Unix(0, values.Created).Unix() > gap.To
	if isNewOwnValue {
		return nil
	}
	return errhint.Errorf(onlyCopyHint, "%s %w, so this host has the only copy; the files are kept", heldPath, errLost)
}

// hasUnnoticedLoss reports whether a restore has lost one of this host's values, and no fetch has found that out yet.
func (m *Manager) hasUnnoticedLoss(session *bao.Session) bool {
	gaps := restoregap.Parse(session.Metadata[restoregap.Metadata])
	for _, record := range m.Agent.LoadState().Secrets {
		isLost := slices.ContainsFunc(gaps, func(gap restoregap.Gap) bool { return gap.Contains(record.Created) })
		if isLost && !record.IsOnlyCopy {
			return true
		}
	}
	return false
}
