// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/operator/runtimepolicy"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

type runtimePolicyCommand struct {
	Create createPolicyCommand   `cmd:"" help:"Create a runtime policy from a trusted image."`
	Add    addToPolicyCommand    `cmd:"" help:"Allow new packages or files in a runtime policy."`
	Check  checkPolicyCommand    `cmd:"" help:"List what a host has run that a runtime policy lacks."`
	Export exportPoliciesCommand `cmd:"" help:"Save the verifier's runtime policies in a new directory."`
	Import importPoliciesCommand `cmd:"" help:"Store exported runtime policies in the verifier."`
}

type runtimePolicyArgs struct {
	Name    string   `arg:"" placeholder:"POLICY" help:"Name of the policy in Keylime's verifier."`
	Exclude []string `sep:"none" placeholder:"REGEX" help:"Allow every file whose path starts with a match. Can be repeated."`
	IMAKey  []string `name:"ima-key" sep:"none" placeholder:"FILE" help:"Allow every file with an IMA signature from this certificate or public key. Can be repeated."`
}

func (a runtimePolicyArgs) inputs(sources []string) runtimepolicy.Inputs {
	return runtimepolicy.Inputs{Sources: sources, Excludes: a.Exclude, KeyFiles: a.IMAKey}
}

type createPolicyCommand struct {
	runtimePolicyArgs `embed:""`
	Sources           []string `arg:"" sep:"none" placeholder:"SOURCE" help:"A .deb file, an .rpm file, a list in sha256sum format (- for standard input), or a directory with the root file system of an image."`
	Replace           bool     `help:"Discard an existing policy with this name. Hosts that still run versions which the sources lack fail attestation after their next reboot or outage."`
	Yes               bool     `short:"y" help:"With --replace, do not ask for confirmation."`
}

// Help returns the long description for "omen runtime-policy create --help".
func (*createPolicyCommand) Help() string {
	return `Stores a new policy in Keylime's verifier that allows the programs, libraries, kernels and modules in the
sources. To use the policy, put its name into a host's attest setting.

Run it on the tenant's host, because it needs the tenant's certificate. --ima-key also needs keylime-policy.
The command trusts the sources, so never take them from an attested host.`
}

// Run creates the policy.
func (c *createPolicyCommand) Run(s *session) error {
	result, err := c.create(s)
	if err != nil {
		return err
	}
	return showResult(s, result, func(w io.Writer, r runtimepolicy.Result) {
		termsafe.Fprintf(w, "Created runtime policy %q with %s.\n", r.Policy, termsafe.Count(r.Total, "digest"))
		printAddedRules(w, r)
	})
}

func (c *createPolicyCommand) create(s *session) (runtimepolicy.Result, error) {
	if !c.Replace {
		return runtimepolicy.Create(s.ctx, c.Name, c.inputs(c.Sources))
	}
	return runtimepolicy.Replace(s.ctx, c.Name, c.inputs(c.Sources), func(warnings []string) error {
		printEach(s.stderr, "warning: %s\n", warnings)
		return s.confirm(c.Yes, "Replace the policy?")
	})
}

func printAddedRules(w io.Writer, r runtimepolicy.Result) {
	printEach(w, "Added the exclusion %s\n", r.AddedExcludes)
	if r.AddedKeys > 0 {
		termsafe.Fprintf(w, "Added %s.\n", termsafe.Count(r.AddedKeys, "signing key"))
	}
}

type addToPolicyCommand struct {
	runtimePolicyArgs `embed:""`
	Sources           []string `arg:"" optional:"" sep:"none" placeholder:"SOURCE" help:"A .deb file, an .rpm file, a list in sha256sum format (- for standard input), or a directory with the root file system of an image."`
}

// Help returns the long description for "omen runtime-policy add --help".
func (*addToPolicyCommand) Help() string {
	return `Merges the programs in the sources into a policy in Keylime's verifier. Do this before any host installs
them. Earlier versions stay allowed, attestation continues, and no failed attestation is cleared. The
command waits until the verifier uses the new policy, which takes up to twice its quote_interval.

For a host with attest_programs, name the policy in its attest setting, or omen-local for attest = true. The
command creates omen-local if necessary, and also waits until the hosts' own policies have the change. After
you add a .deb file, those hosts can install that file.

Run it on the tenant's host, because it needs the tenant's certificate. A package also needs dpkg-deb or rpm,
and --ima-key needs keylime-policy. The command does not check the signatures of packages, so never take
them from an attested host.`
}

// Run extends the policy.
func (c *addToPolicyCommand) Run(s *session) error {
	if len(c.Sources)+len(c.Exclude)+len(c.IMAKey) == 0 {
		return fmt.Errorf("%w: expected a source, --exclude or --ima-key", errUsage)
	}
	result, err := runtimepolicy.Allow(s.ctx, c.Name, c.inputs(c.Sources))
	if err != nil {
		return err
	}
	return showResult(s, result, func(w io.Writer, r runtimepolicy.Allowed) {
		termsafe.Fprintf(w, "Runtime policy %q allows these programs: added %s, %d in total.\n", r.Policy, termsafe.Count(r.Added, "digest"), r.Total)
		printAddedRules(w, r.Result)
	})
}

type checkPolicyCommand struct {
	Name string `arg:"" placeholder:"POLICY" help:"Name of the policy in Keylime's verifier."`
	Host string `arg:"" placeholder:"HOST" help:"Name of the host, or the UUID of its Keylime agent. A UUID needs no access to OpenBao."`
}

// Help returns the long description for "omen runtime-policy check --help".
func (*checkPolicyCommand) Help() string {
	return `Lists every entry of the host's IMA log that the policy does not allow, and changes nothing. Run it on the
tenant's host, before you assign a policy or after a host has failed attestation. If you name a host with
attest_programs and the policy with its additions, the command checks the host's own policy instead.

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
	uuid, policy, err := c.resolve(s)
	if err != nil {
		return err
	}
	result, err := runtimepolicy.Check(s.ctx, policy, uuid)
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

// resolve returns the UUID of the host's Keylime agent, and the policy to compare its log with.
func (c *checkPolicyCommand) resolve(s *session) (uuid, policy string, err error) {
	if agentUUIDPattern.MatchString(c.Host) {
		return c.Host, c.Name, nil
	}
	if c.Host == "" {
		return "", "", fmt.Errorf("%w: HOST is empty", errUsage)
	}
	bao := s.open("")
	record := bao.KeylimeRecord(c.Host)
	if err := bao.Err(); err != nil {
		return "", "", err
	}
	if record.Status.UUID == "" {
		return "", "", errhint.Errorf("to list the hosts and their Keylime states, run: omen hosts", "found no Keylime agent for the host %q", c.Host)
	}
	return record.Status.UUID, policyToCheck(c.Name, record), nil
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
