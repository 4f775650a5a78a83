// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termsafe"
)

type hostCommand struct {
	Name string `arg:"" help:"Name of the host."`
}

// Run shows one host.
func (c *hostCommand) Run(j *job, bao *openbao.Client) error {
	return report(j, bao, admin.Describe(bao, c.Name), func(w io.Writer, d *admin.Detail) { detailText(rows{w}, d, time.Now()) })
}

// rows are lines of text behind labels.
type rows struct{ w io.Writer }

// row writes a label and its lines.
func (r rows) row(label string, lines ...string) {
	for _, line := range lines {
		termsafe.Fprintf(r.w, "%s\t%s\n", label, line)
		label = ""
	}
}

func detailText(r rows, d *admin.Detail, now time.Time) {
	r.row(d.Name, d.State+", "+loginText(&d.Host, now))
	if change := d.StateChange; change != nil && d.Blocked() {
		r.row(d.State, strings.TrimSuffix(fmt.Sprintf("%s by %s: %s", when(change.At), change.By, change.Reason), ": "))
	}
	if refused := d.LastRefusal; refused != nil {
		r.row("REFUSED", fmt.Sprintf("%s, by the rule %s: %s", ago(refused.At, now), refused.Rule, unquoted(refused.Detail)))
	}
	for _, a := range d.Alarms {
		r.row("ALARM", fmt.Sprintf("%s, %s, %d times: %s", a.Rule, ago(a.At, now), a.Times, unquoted(a.Detail)))
	}
	if d.Report != nil {
		r.row("agent", fmt.Sprintf("%s, by its report of %s", d.Report.Version, when(d.Report.At)))
		for _, a := range d.Report.Alarms {
			r.row("it reports", fmt.Sprintf("%s: alarm %s since %s", a.Level, a.Kind, when(a.Since)))
		}
	}
	ids := make([]string, len(d.TPMIDs))
	for i, id := range d.TPMIDs {
		ids[i] = string(id)
	}
	r.row("TPM", ids...)
	r.row("enrolled", fmt.Sprintf("%s, by %s", when(d.Enrolled), d.WayIn))
	r.row("logs in as", strings.Join(d.Roles, ", "))
	for _, c := range d.Certificates {
		r.row(c.Name, fmt.Sprintf("%s, for a %s", strings.Join(c.Names, ", "), strings.Join(c.Usages, " and ")), lastText(c, now))
	}
	if d.Keylime != nil {
		r.row("Keylime", keylimeLines(d.Keylime)...)
	}
	for _, b := range d.Boots {
		bootRows(r, b, now)
	}
	r.row("next", d.Next...)
}

func keylimeLines(a *fleet.Attestation) []string {
	state := a.String()
	if a.UUID != "" {
		state += ", agent " + a.UUID
	}
	return slices.DeleteFunc([]string{state, a.Detail, a.Remedy, a.Command}, func(line string) bool { return line == "" })
}

func loginText(h *admin.Host, now time.Time) string {
	if !h.Seen() {
		return "never logged in"
	}
	if h.LastSeen.IsZero() {
		return "logged in at an unknown time"
	}
	return fmt.Sprintf("logged in %s (%s)", ago(h.LastSeen, now), when(h.LastSeen))
}

// lastText is about the installed certificate, or else the last one that was signed.
func lastText(c *admin.Certificate, now time.Time) string {
	text := endText(c, now)
	if !c.Ends.IsZero() {
		text += " (" + when(c.Ends) + ")"
	}
	if c.Serial != "" && !c.AtLatest {
		text += ", serial number " + c.Serial
	}
	return text + stateText(c)
}

// bootRows say how the last boot was judged, and what changed since the one before.
func bootRows(r rows, b *openbao.Boot, now time.Time) {
	judged := "as expected"
	switch {
	case !b.Accepted:
		judged = "REFUSED"
	case len(b.WouldRefuse) > 0:
		judged = "accepted, but not as expected"
	}
	r.row("boot", fmt.Sprintf("%s, since %s, as role %s", judged, when(b.At), b.Role))
	r.row("", complaints(b)...)
	r.row("moved "+ago(b.MovedAt, now), changes(b)...)
}

// measured is what firmware and boot loaders measure into a PCR: TCG PC Client Platform
// Firmware Profile, and the UAPI group's registry for those of Linux.
var measured = map[int]string{
	0: "the firmware", 1: "the firmware's settings", 2: "the firmware of a card", 3: "the settings of a card",
	4: "the boot loader or the kernel", 5: "the partition table, or settings of the boot loader", 6: "what the machine's maker measures",
	7: "Secure Boot or its keys", 8: "commands of GRUB, or the kernel's command line", 9: "the kernel or its initrd", 10: "files that the kernel measures",
	11: "the unified kernel image", 12: "the kernel's command line", 13: "system extensions", 14: "the keys of shim", 15: "the machine's identity or disks",
}

// changes says what changed since the boot before.
func changes(b *openbao.Boot) (texts []string) {
	for _, m := range b.Moved {
		texts = append(texts, inWords(m.PCR, m.Text))
	}
	return texts
}

// complaints says what the checks of a boot have found.
func complaints(b *openbao.Boot) (texts []string) {
	for _, f := range b.Findings {
		if f.PCR != nil {
			f.Text = inWords(*f.PCR, f.Text)
		}
		texts = append(texts, f.Text)
	}
	return texts
}

// inWords puts what is measured in the place of its number: PCR 4: moved.
func inWords(pcr int, text string) string {
	what, known := measured[pcr]
	said, found := strings.CutPrefix(text, fmt.Sprintf("PCR %d: ", pcr))
	switch {
	case !found || !known:
		return text
	case said == "moved":
		return fmt.Sprintf("%s changed (PCR %d)", what, pcr)
	default:
		return fmt.Sprintf("%s (PCR %d): %s", what, pcr, strings.TrimPrefix(said, "moved: "))
	}
}

// unquoted is a text that the auth method put in quotation marks, so that a terminal does
// not obey it. What is printed here is plain anyway.
func unquoted(text string) string {
	if plain, err := strconv.Unquote(text); err == nil {
		return plain
	}
	return text
}
