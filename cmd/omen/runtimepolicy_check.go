// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/operator/runtimepolicy"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

type checkPolicyCommand struct {
	Name        string  `arg:"" placeholder:"HOST|POLICY" help:"Name of the host, or the UUID of its Keylime agent. With two arguments, the name of a policy in Keylime's verifier."`
	Host        *string `arg:"" optional:"" placeholder:"HOST" help:"The host to compare with that policy. A UUID needs no access to OpenBao."`
	tenantFlags `embed:""`
}

// Help returns the long description for "omen runtime-policy check --help".
func (*checkPolicyCommand) Help() string {
	return `Lists every entry of the host's IMA log that its runtime policy does not allow, and changes nothing. Use it
after a host has failed attestation. To try another policy before you assign it, name that policy first. For
a host with attest_programs, the policy with its additions stands for the host's own policy.

` + tenantHelp + `

The log is unverified, so a compromised host can hide or invent entries. The command therefore prints no
digests. It exits with 10 if the policy lacks an entry, or if only part of the log is available.

Each line has a reason and a quoted name. With unlisted, the policy lacks the path, and with changed, it has
only other versions of the file. With not-sha256, the kernel uses another hash algorithm, so boot it with
ima_hash=sha256. With open-for-writing, the kernel could not measure a file that a process had open for
writing. With malformed, the line is not an IMA entry, as after a line break in a file name.

Never allow a file only because it is listed. Get each file from its package or your own repository.

A pull agent sends its whole log. For a push agent, omen reads the latest attestations from the verifier. The
log is partial if they do not reach back to the boot, or if the host is not attested.`
}

// Run compares the host's log with the policy.
func (c *checkPolicyCommand) Run(s *session) error {
	tenant, err := c.tenant(s)
	if err != nil {
		return err
	}
	uuid, policy, err := c.resolve(s)
	if err != nil {
		return err
	}
	result, err := tenant.Check(s.ctx, policy, uuid)
	if err != nil {
		return err
	}
	printEach(s.stderr, "warning: %s\n", result.Warnings)
	if err := showResult(s, result, printPolicyReport); err != nil {
		return err
	}
	return errorIfDifferent(len(result.Missing) > 0 || result.Partial)
}

// agentUUIDPattern matches a standard UUID, and the hash that Keylime derives from an EK.
var agentUUIDPattern = regexp.MustCompile(`^(?i:[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|[0-9a-f]{64})$`)

// resolve returns the UUID of the host's Keylime agent, and the policy to compare its log with. Without a
// policy, the tenant's host looks for it.
func (c *checkPolicyCommand) resolve(s *session) (uuid, policy string, err error) {
	host := c.Name
	if c.Host != nil {
		policy = c.Name
		host = *c.Host
	}
	if host == "" || c.Name == "" {
		return "", "", fmt.Errorf("%w: an argument is empty", errUsage)
	}
	if agentUUIDPattern.MatchString(host) {
		return host, policy, nil
	}
	bao := s.open(c.File)
	record := bao.KeylimeRecord(host)
	if err := bao.Err(); err != nil {
		const hint = `a host's name needs OpenBao. Without access to it, pass the UUID that "omen host" shows`
		err = s.explainUnsetAddress(err)
		s.connectedFile = "" // or the error would be explained again, without this hint
		return "", "", errhint.Errorf(strings.TrimSpace(errhint.Of(err)+"\n"+hint), "%w", err)
	}
	if record.Status.UUID == "" {
		return "", "", errhint.Errorf("to list the hosts and their Keylime states, run: omen hosts", "found no Keylime agent for the host %q", host)
	}
	return record.Status.UUID, policyToCheck(cmp.Or(policy, editablePolicy(record)), record), nil
}

// policyToCheck returns a host's own policy in place of its additions, which lack the programs of its packages.
func policyToCheck(name string, record keylimestate.Record) string {
	if record.WantsPrograms() && record.Settings.Additions() == name && record.Binding != nil {
		return keylimestate.HostPolicyName(record.Binding.TPMID)
	}
	return name
}

func printPolicyReport(w io.Writer, r runtimepolicy.Report) {
	for _, missing := range r.Missing {
		termsafe.Fprintf(w, "%s\t%s\n", missing.Reason, strconv.QuoteToASCII(missing.Name))
	}
	extent := "the"
	if r.Partial {
		extent = "a part of the"
	}
	termsafe.Fprintf(w, "Runtime policy %q lacks %d of %d entries in %s host's unverified IMA log.\n", r.Policy, len(r.Missing), r.Entries, extent)
	if slices.ContainsFunc(r.Missing, func(m allowlist.Missing) bool { return m.Name == allowlist.BootAggregate }) {
		termsafe.Fprintf(w, "%s\n", bootAggregateHint)
	}
}

const bootAggregateHint = `boot_aggregate changes with the kernel and the firmware. If you trust this boot, add its digest or exclude the entry: ` +
	`see "Install a new kernel" in /usr/share/doc/omen/docs/reference/runtime-policies.md`
