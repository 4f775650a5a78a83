// SPDX-License-Identifier: Apache-2.0

package polling

import (
	"context"
	"errors"
	"fmt"
	"time"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/util/lists"
)

// serverList returns the packages of a host whose policy has the size of a Debian server's: 7,800 digests and 1 MB.
func serverList() packagelist.List {
	list := listWithVersion("1")
	for _, name := range []string{"kernel", "small0"} {
		list.Installed = append(list.Installed, packagelist.Package{Name: name, Architecture: "amd64", Version: "1"})
	}
	return list
}

// checkServersPrograms turns on attest_programs, and runs the controller until the verifier attests each host with a
// policy for [serverList].
func (f *fleet) checkServersPrograms(ctx context.Context) error {
	if err := f.applyAttestPrograms(ctx); err != nil {
		return err
	}
	state, err := f.readState(ctx)
	if err != nil {
		return err
	}
	list := serverList()
	list.Ready = true // which saves the search for programs outside of packages
	if err := f.sendLists(ctx, state.Hosts, list); err != nil {
		return err
	}
	return f.pollUntilAll(ctx, func(h keylimestate.Host) bool {
		return isAttested(h) && h.Status.Checks == keylimestate.ChecksPrograms && h.Status.IMA == keylimestate.IMAHasPrograms && isAnswered(h)
	})
}

func isAttested(h keylimestate.Host) bool { return h.WhyUnattested() == "" && !h.NeedsAdd() }

// pollUntilAll runs the controller until isDone accepts each host.
func (f *fleet) pollUntilAll(ctx context.Context, isDone func(keylimestate.Host) bool) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Minute)
	defer cancel()
	c, err := startController(f.spire, pollInterval)
	if err != nil {
		return err
	}
	for {
		_, pollErr := c.nextPoll(ctx)
		state, err := f.readState(context.WithoutCancel(ctx))
		if err != nil {
			return err
		}
		waiting := lists.Filter(state.Hosts, func(h keylimestate.Host) bool { return !isDone(h) })
		if len(waiting) == 0 {
			return c.process.Stop(time.Minute)
		}
		if h := waiting[0]; pollErr != nil || h.Status.Failing {
			return errors.Join(fmt.Errorf("%s has the status %+v and the answer %+v", h.Name, h.Status, h.Programs), pollErr)
		}
	}
}
