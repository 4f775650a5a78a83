// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/util/termsafe"
)

type unsealCommand struct{}

// Run puts sealed keys and secrets where the services read them.
func (*unsealCommand) Run(j *job, a *agent.Agent) error {
	names, failed := a.Unseal(j.ctx)
	secrets, shut := a.UnsealSecrets(j.ctx)
	done := map[string][]string{"unsealed": names}
	if a.HasSecrets() {
		done["secrets"] = secrets
	}
	err := show(j, done, func(w io.Writer, _ map[string][]string) {
		if termsafe.Fprintf(w, "unsealed\t%s\n", list(names)); a.HasSecrets() {
			termsafe.Fprintf(w, "secrets\t%s\n", list(secrets))
		}
	})
	return cmp.Or(errors.Join(failed, shut), err)
}

type announceCommand struct {
	Values []string `arg:"" optional:"" help:"PCR=VALUE in hexadecimal. omen-agent identity shows the value on a machine that already has the change." placeholder:"PCR=VALUE"`
	Clear  bool     `help:"Remove all announcements."`
	List   bool     `help:"List announcements."`
}

// Run records a planned state of this machine and renews, so that the keys in use
// come back in it.
func (c *announceCommand) Run(j *job, a *agent.Agent) (err error) {
	switch {
	case c.List:
		return show(j, a.Announcements(), announcedText)
	case c.Clear:
		err = a.ClearAnnouncements()
	default:
		err = a.Announce(c.Values)
	}
	if err != nil {
		return err
	}
	end := j.progress(a)
	outcome, err := a.Renew(j.ctx, nil)
	if end(); err != nil {
		return c.notSealed(err)
	}
	if err := outcome.NotSealed; err != nil {
		return c.notSealed(err)
	}
	return show(j, outcome, outcomeText)
}

// notSealed says where a renewal that failed leaves the keys in use.
func (c *announceCommand) notSealed(err error) error {
	if c.Clear {
		return fmt.Errorf("removed the announcements, but could not seal the current keys again: %w", err)
	}
	return fmt.Errorf("stored the announcement, but could not seal the current keys to it: %w", err)
}

func announcedText(w io.Writer, all []agent.Announcement) {
	for _, planned := range all {
		for _, pcr := range slices.Sorted(maps.Keys(planned.Values)) {
			termsafe.Fprintf(w, "PCR %d\t%s\t%s\tuntil %s\n", pcr, planned.Bank, planned.Values[pcr], when(planned.Until))
		}
	}
}

type forgetCommand struct{}

// Run takes what this agent keeps in the TPM and on the disk off this host.
func (*forgetCommand) Run(j *job, a *agent.Agent) error {
	forgotten, err := a.Forget(j.ctx)
	if err != nil {
		return err
	}
	return show(j, forgotten, func(w io.Writer, f *agent.Forgotten) {
		key := "was not in the TPM"
		if f.AKEvicted {
			key = "removed from the TPM"
		}
		termsafe.Fprintf(w, "attestation key\t%s\nstate\t%s removed\n", key, f.State)
	})
}
