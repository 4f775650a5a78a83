// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/health"
	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/observed"
	hostreport "funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/termsafe"
)

type hostCommand struct {
	Name string `arg:"" placeholder:"HOST" help:"Name of the host."`
}

// Help returns the long description for "omen host --help".
func (*hostCommand) Help() string {
	return `Begins with the verdict, its cause and the next step, followed by everything else that "omen status" finds about
the host. It then shows the host's TPM, certificates and last login, and what changed at its last boot.`
}

// Run prints the details of one host.
func (c *hostCommand) Run(s *session, bao *openbao.Client) error {
	alwaysSearch := s.cli.Output == "json" // scripts rely on issued_not_installed
	output := hostOutput{HostDetail: snapshot.DescribeHost(bao, c.Name, alwaysSearch)}
	if err := bao.Err(); err != nil {
		return err
	}
	output.Findings = s.findingsAbout(bao.Child(), &output.Host)
	output.NextSteps = health.NextSteps(output.Findings)
	return showResult(s, output, func(w io.Writer, o hostOutput) { printHost(w, o, time.Now()) })
}

// findingsAbout turns its own errors into findings, so that the host's record can still be shown.
func (s *session) findingsAbout(bao *openbao.Client, h *snapshot.Host) []*health.Finding {
	notChecked := func(message string, err error) *health.Finding {
		return &health.Finding{Level: health.NotChecked, Step: health.StepConnect, Host: h.Name, Message: fmt.Sprintf("%s: %v.", message, err)}
	}
	file, fileErr := s.readOptionalFleet("")
	state := snapshot.ForHosts(bao, []*snapshot.Host{h}, file)
	if err := bao.Err(); err != nil {
		return []*health.Finding{notChecked("Cannot check the host", err)}
	}
	findings := health.Assess(state, file).About(h.Name)
	if err := bao.CheckPKI(); err != nil {
		findings = append(findings, notChecked("Some certificates may be missing from this list", err))
	}
	if fileErr != nil {
		findings = append(findings, notChecked("The host was not compared with the fleet file", fileErr))
	}
	return findings
}

// hostOutput is the JSON output of "omen host".
type hostOutput struct {
	*snapshot.HostDetail
	Findings []*health.Finding `json:"findings"` // what "omen status" finds about the host
}

// rowWriter writes two-column output with a label on the left.
type rowWriter struct{ w io.Writer }

// writeRow writes each line as a row, and prints label only on the first row.
func (r rowWriter) writeRow(label string, lines ...string) {
	for _, line := range lines {
		termsafe.Fprintf(r.w, "%s\t%s\n", label, line)
		label = ""
	}
}

// enrolmentDescriptions describes each value of way_in in a host's record.
var enrolmentDescriptions = map[string]string{
	"allow-list": "TPM ID added by an operator",
	"pending":    "approved by an operator",
	"ticket":     "with a ticket",
}

func printHostDetail(r rowWriter, d hostOutput, now time.Time) {
	r.writeRow("state", d.State+", "+formatLogin(&d.Host, now))
	hasRefusedBoot := slices.ContainsFunc(d.Boots, func(b *openbao.BootVerdict) bool { return !b.Accepted && len(b.Findings) > 0 })
	if refusal := d.LastRefusal; refusal != nil && (refusal.Rule != string(attest.RuleBootPolicy) || !hasRefusedBoot) { // the boot's rows have the details
		r.writeRow("REFUSED", fmt.Sprintf("%s, by rule %s: %s", formatAgo(refusal.At, now), refusal.Rule, unquoteIfQuoted(refusal.Detail)))
	}
	for _, a := range d.Alarms {
		r.writeRow("ALARM", fmt.Sprintf("%s, %s, %s: %s", a.Rule, formatAgo(a.At, now), termsafe.Count(a.Count, "time"), unquoteIfQuoted(a.Detail)))
	}
	if d.Report != nil {
		r.writeRow("omen-agent", fmt.Sprintf("%s (reported %s)", d.Report.Version, termsafe.Time(d.Report.At)))
		for _, a := range d.Report.Alarms {
			if a.Kind == alarm.KindRestriction && d.Keylime != nil && d.Keylime.State != keylimestate.Unknown {
				continue // the Keylime row shows the restriction in effect, and the report may be older
			}
			if !slices.ContainsFunc(d.Findings, func(f *health.Finding) bool { return f.ReportsAlarm(a.Kind) }) {
				r.writeRow("host alarm", fmt.Sprintf("%s: %s since %s", a.Level, a.Kind, termsafe.Time(a.Since)))
			}
		}
	}
	ids := make([]string, len(d.TPMIDs))
	for i, id := range d.TPMIDs {
		ids[i] = string(id)
	}
	r.writeRow("TPM", ids...)
	switch key := d.LoginKey.RequiredKey(); {
	case d.LoginKey.IsOff():
		r.writeRow("login key", "off")
	case key == "":
	case d.LoginKey.OneBoot:
		r.writeRow("login key", "required in this boot ("+key.Short()+")")
	default:
		r.writeRow("login key", "required ("+key.Short()+")")
	}
	r.writeRow("enrolled", fmt.Sprintf("%s (%s)", termsafe.Time(d.Enrolled), cmp.Or(enrolmentDescriptions[d.EnrolmentMethod], d.EnrolmentMethod)))
	r.writeRow("auth roles", strings.Join(d.Roles, ", "))
	for _, c := range d.Certificates {
		r.writeRow("certificate", fmt.Sprintf("%s: %s (%s)", c.Name, strings.Join(c.Names, ", "), strings.Join(c.Usages, " and ")), formatCertificateDetail(c, now))
	}
	if d.Report != nil {
		for _, secret := range d.Report.Secrets {
			r.writeRow("secret", secret.Name+": "+formatSecretState(secret))
		}
	}
	if d.Keylime != nil {
		r.writeRow("Keylime", keylimeLines(d.Keylime, d.Findings)...)
	}
	if policy := d.BootPolicySummary(); policy != "" {
		r.writeRow("boot policy", policy)
	}
	for _, b := range d.Boots {
		printBootVerdict(r, &d.Host, b, now)
	}
}

func formatSecretState(secret hostreport.Secret) string {
	if secret.State != hostreport.SecretPresent {
		return string(secret.State)
	}
	return observed.State(secret.Observed).Label()
}

// keylimeLines describes the Keylime state, and explains it unless a finding does.
func keylimeLines(a *keylimestatus.Attestation, findings []*health.Finding) []string {
	state := a.String()
	if a.Restricted {
		state += ", RESTRICTED"
	}
	if a.UUID != "" {
		state += ", agent " + a.UUID
	}
	lines := []string{state}
	if a.Kept != "" {
		lines = append(lines, "with "+a.Kept)
	}
	if a.Programs != nil {
		lines = append(lines, fmt.Sprintf("attest_programs allows signed packages, and the additions in policy %q", a.Programs.Additions))
	}
	if a.Limit > 0 {
		lines = append(lines, fmt.Sprintf("require_attestation = %q is in force", fleet.FormatLifetime(time.Duration(a.Limit)*time.Second)))
	}
	if slices.ContainsFunc(findings, func(f *health.Finding) bool { return f.Step == health.StepKeylime }) {
		return lines
	}
	return slices.DeleteFunc(append(lines, a.Restriction, a.Detail, a.Hint, a.Command), func(line string) bool { return line == "" })
}

func formatLogin(h *snapshot.Host, now time.Time) string {
	if !h.HasLoggedIn() {
		return "never logged in"
	}
	if h.LastSeen.IsZero() {
		return "logged in at an unknown time"
	}
	return fmt.Sprintf("logged in %s (%s)", formatAgo(h.LastSeen, now), termsafe.Time(h.LastSeen))
}

// formatCertificateDetail describes a certificate's expiry, serial number and state. It uses the
// installed certificate if that is known, and the most recently issued certificate otherwise.
func formatCertificateDetail(c *snapshot.Certificate, now time.Time) string {
	text := formatExpiry(c, now)
	if !c.NotAfter.IsZero() {
		text += " (" + termsafe.Time(c.NotAfter) + ")"
	}
	if c.Serial != "" && !c.Estimated {
		text += ", serial number " + c.Serial
	}
	return text + formatCertificateState(c)
}

// printBootVerdict prints the verdict on a host's last boot, what changed since the previous boot,
// and the last refused boot.
func printBootVerdict(r rowWriter, h *snapshot.Host, b *openbao.BootVerdict, now time.Time) {
	verdict := "as expected"
	switch {
	case !b.Accepted:
		verdict = "REFUSED"
	case len(b.FindingsOf(h.BootExemptions...)) > 0:
		verdict = "allowed by an exemption from " + strings.Join(h.BootExemptions, ", ")
	case len(b.WouldRefuse) > 0 && (len(h.PCRDigests) > 0 || h.SignedBoot.IsEnforced()):
		verdict = "allowed by its boot policy; would be refused if you also enforced " + strings.Join(b.WouldRefuse, ", ")
	case len(b.WouldRefuse) > 0:
		verdict = "allowed (monitor mode); would be refused if you enforced " + strings.Join(b.WouldRefuse, ", ")
	}
	r.writeRow("boot", fmt.Sprintf("%s (since %s, role %s)", verdict, termsafe.Time(b.At), b.Role))
	r.writeRow("", describeBootFindings(b)...)
	if !b.Accepted && len(b.SettingsToAccept) > 0 { // findings cannot carry kernel options, because they become alerts
		r.writeRow("", `if the change was intended, set this for the host in fleet.toml, and run "omen apply":`)
		r.writeRow("", b.SettingsToAccept...)
	}
	switch {
	case b.Signed == nil:
	case b.Signed.Problem == "":
		r.writeRow("booted with", b.Signed.Describe()...)
	case b.Accepted:
		r.writeRow("not enforced", b.Signed.Problem)
	}
	r.writeRow("old record", describeOutdatedRecord(h.Name, b)...)
	r.writeRow("changed "+formatAgo(b.ChangedAt, now), describeBootChanges(b)...)
	if last := b.LastRefused; last != nil {
		refused := &openbao.BootVerdict{Findings: last.Findings, Changes: last.Changes}
		r.writeRow("last refused", fmt.Sprintf("%s (%s, role %s)", formatAgo(last.At, now), termsafe.Time(last.At), b.Role))
		r.writeRow("", describeBootFindings(refused)...)
		r.writeRow("", describeBootChanges(refused)...)
	}
}

// describeOutdatedRecord explains a signed boot policy that keeps the comparison of an older plugin.
func describeOutdatedRecord(host string, b *openbao.BootVerdict) []string {
	if !b.SignedOutdated {
		return nil
	}
	lines := []string{"until you promote a boot, the policy may miss an initrd added to a UKI, and may refuse a UKI's update or add-on"}
	switch {
	case !b.UpgradesRecord():
		return append(lines, "an older plugin has read this boot, so promote the boot after the next kernel update")
	case len(b.Findings) == 0: // otherwise the command would accept more than the host has now
		return append(lines, "if you trust this boot, and the host has not used kexec since, run:",
			termsafe.Command("omen", "baseline", "promote", host, "--role", b.Role))
	}
	return lines
}

// pcrDescriptions describes what firmware and boot loaders measure into each PCR. The sources are
// the TCG PC Client Platform Firmware Profile and, for the PCRs that Linux uses, the UAPI Group's
// registry.
var pcrDescriptions = map[int]string{
	0: "the firmware", 1: "the firmware's settings", 2: "the firmware of an expansion card", 3: "the settings of an expansion card",
	4: "the boot loader or the kernel", 5: "the partition table or the boot loader's settings", 6: "the manufacturer's own measurements",
	7: "Secure Boot or its keys", 8: "GRUB's commands or the kernel command line", 9: "the kernel or its initrd", 10: "files that the kernel measures",
	11: "the unified kernel image", 12: "the kernel command line", 13: "system extensions", 14: "shim's keys", 15: "the machine's identity or disks",
}

// describeBootChanges returns one line for each measurement that changed since the previous boot.
func describeBootChanges(b *openbao.BootVerdict) (lines []string) {
	for _, m := range b.Changes {
		lines = append(lines, describePCR(m.PCR, m.Text))
	}
	return lines
}

// describeBootFindings returns one line for each finding of the boot checks.
func describeBootFindings(b *openbao.BootVerdict) (lines []string) {
	for _, f := range b.Findings {
		if f.PCR != nil {
			f.Text = describePCR(*f.PCR, f.Text)
		}
		lines = append(lines, f.Text)
	}
	return lines
}

// describePCR adds a description of what the PCR measures to a message such as "PCR 4: moved". It
// returns text unchanged if the PCR or the message format is unknown.
func describePCR(pcr int, text string) string {
	description, known := pcrDescriptions[pcr]
	detail, found := strings.CutPrefix(text, fmt.Sprintf("PCR %d: ", pcr))
	switch {
	case !found || !known:
		return text
	case detail == "moved":
		return fmt.Sprintf("%s changed (PCR %d)", description, pcr)
	default:
		return fmt.Sprintf("%s (PCR %d): %s", description, pcr, strings.TrimPrefix(detail, "moved: "))
	}
}

// unquoteIfQuoted removes Go string quoting from text, if present. The auth method quotes text to
// escape terminal control characters. Unquoting is safe here, because all output is sanitized when
// it is printed.
func unquoteIfQuoted(text string) string {
	if unquoted, err := strconv.Unquote(text); err == nil {
		return unquoted
	}
	return text
}
