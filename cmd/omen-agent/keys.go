// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/util/termsafe"
)

type unsealCommand struct{}

// Run unseals the keys and secrets, and writes them to the paths that the services read.
func (*unsealCommand) Run(inv *invocation) error {
	a, err := inv.newAgentForUnsealing()
	if err != nil {
		return err
	}
	names, keysErr := a.Unseal(inv.ctx)
	secrets, secretsErr := a.UnsealSecrets(inv.ctx)
	result := map[string][]string{"unsealed": names}
	if a.HasSecrets() {
		result["secrets"] = secrets
	}
	err = printResult(inv, result, func(w io.Writer, _ map[string][]string) {
		termsafe.Fprintf(w, "unsealed\t%s\n", formatList(names))
		if a.HasSecrets() {
			termsafe.Fprintf(w, "secrets\t%s\n", formatList(secrets))
		}
	})
	if keysErr != nil || secretsErr != nil {
		return errors.Join(keysErr, secretsErr)
	}
	return err
}

type prepareUpdateCommand struct {
	Values []string `arg:"" optional:"" help:"PCR number and its expected value in hexadecimal." placeholder:"PCR=VALUE"`
	Clear  bool     `help:"Remove all prepared states."`
	List   bool     `help:"List the prepared states."`
}

// Run records the PCR values that are expected after a planned boot change. It then runs a renewal,
// which reseals the current keys so that they can also be unsealed after that change.
func (c *prepareUpdateCommand) Run(inv *invocation, a *agent.Agent) (err error) {
	switch {
	case c.List:
		return printResult(inv, append([]agent.Announcement{}, a.Announcements()...), printAnnouncements)
	case c.Clear:
		err = a.ClearAnnouncements()
	default:
		err = a.Announce(c.Values)
	}
	if err != nil {
		return err
	}
	defer a.WakeDaemon()
	stopProgress := inv.startProgress(a)
	outcome, err := a.Renew(inv.ctx, nil)
	stopProgress()
	if err != nil {
		return c.wrapResealError(err)
	}
	if err := outcome.ResealErr; err != nil {
		return c.wrapResealError(err)
	}
	return printResult(inv, outcome, printOutcome)
}

// wrapResealError wraps an error from resealing the keys. The message states that the announcement
// was nevertheless stored or removed.
func (c *prepareUpdateCommand) wrapResealError(err error) error {
	if c.Clear {
		return fmt.Errorf("removed the prepared states, but could not seal the current keys again: %w", err)
	}
	return fmt.Errorf("stored the prepared state, but could not seal the current keys to it: %w", err)
}

func printAnnouncements(w io.Writer, announcements []agent.Announcement) {
	if len(announcements) == 0 {
		termsafe.Fprintf(w, "no prepared states\n")
	}
	for _, announcement := range announcements {
		for _, pcr := range slices.Sorted(maps.Keys(announcement.Values)) {
			termsafe.Fprintf(w, "PCR %d\t%s\t%s\texpires %s\n", pcr, announcement.Bank, announcement.Values[pcr], formatTime(announcement.Until))
		}
	}
}

type forgetCommand struct{}

// Run removes omen-agent's attestation key from the TPM and deletes its state directory.
func (*forgetCommand) Run(inv *invocation, a *agent.Agent) error {
	result, err := a.Forget(inv.ctx)
	if err != nil {
		return err
	}
	return printResult(inv, result, func(w io.Writer, f *agent.ForgetResult) {
		keyStatus := "was not in the TPM"
		if f.AKEvicted {
			keyStatus = "removed from the TPM"
		}
		termsafe.Fprintf(w, "attestation key\t%s\nstate\t%s removed\n", keyStatus, f.State)
	})
}
