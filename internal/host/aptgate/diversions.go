// SPDX-License-Identifier: Apache-2.0

package aptgate

import (
	"context"
	"errors"
	"slices"

	"funlab.casa/omen/internal/shared/packagelist"
)

// AllowDiversions waits until the verifier allows the newly diverted programs under their new paths. dpkg calls
// it after each of its runs. apt unpacks packages in one run and configures them in another, so a diversion
// from a preinst script is allowed before any postinst script or trigger runs the program. A copy of a package's
// program counts as a diversion.
//
// It asks only once for each diversion, so that an outage delays apt only once. After an error, [Loop] sends them.
func (g *Gate) AllowDiversions(ctx context.Context) error {
	return g.allowDiversions(ctx, hookTimeouts())
}

func (g *Gate) allowDiversions(ctx context.Context, limits timeouts) error {
	r := loadRecord(g.System.Root)
	if !r.MayBeChecked {
		return nil
	}
	diversions, err := g.System.DivertedPrograms()
	if err != nil || isSubset(targets(diversions), r.Diverted) {
		return err
	}
	unlock, err := g.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	ctx, cancel := context.WithTimeout(ctx, limits.answer)
	defer cancel()
	q := &request{Gate: g, record: loadRecord(g.System.Root), limits: limits}
	err = q.submitDiversions(ctx, diversions)
	if errors.Is(err, ErrExempt) {
		err = nil
	}
	q.record.Diverted = targets(diversions)
	saveErr := q.record.save()
	return errors.Join(err, saveErr)
}

// submitDiversions adds to the stored list, because that also names the versions which apt has yet to unpack.
func (q *request) submitDiversions(ctx context.Context, diversions []packagelist.Diversion) error {
	if err := q.readStored(ctx); err != nil {
		return err
	}
	list := q.current.list
	isLost := list.Time.IsZero()
	if isLost || !q.current.isChecked() { // the daemon sends a whole list before the host is attested with it
		return nil
	}
	if !isSubset(diversions, list.Diversions) {
		list.Diversions = slices.Concat(list.Diversions, diversions)
		if err := q.update(ctx, func() (stored, error) { return q.write(ctx, q.record, list) }); err != nil {
			return err
		}
	}
	return q.awaitAnswer(ctx)
}

func targets(diversions []packagelist.Diversion) (paths []string) {
	for _, d := range diversions {
		paths = append(paths, d.To)
	}
	return paths
}
