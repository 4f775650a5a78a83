// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/util/termcolor"
	"funlab.casa/omen/internal/util/termsafe"
)

// printResult writes value to standard output, as JSON or with printText, depending on --output.
func printResult[T any](inv *invocation, value T, printText func(io.Writer, T)) error {
	return termcolor.PrintJSONOrTable(inv.stdout, inv.cli.Output == "json", value, printText)
}

func formatTime(t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	return termsafe.Time(t)
}

func printOutcome(w io.Writer, o *agent.Outcome) {
	termsafe.Fprintf(w, "host\t%s\n", o.Host)
	termsafe.Fprintf(w, "generation\t%s\n", formatGenerations(o.CurrentGenerations))
	printInstalled(w, o.Certificates)
	for _, s := range o.Secrets {
		termsafe.Fprintf(w, "secret\t%s\t%s\n", s.Name, formatSecret(s))
	}
	termsafe.Fprintf(w, "applied to\t%s\n", formatList(o.Restarted))
	for _, unit := range o.Started {
		termsafe.Fprintf(w, "started\t%s, which was not running\n", unit)
	}
	printUnverified(w, o.Unverified)
}

// printInstalled prints one row for each certificate. A terminal has no room for the serial number,
// which "omen-agent status" shows.
func printInstalled(w io.Writer, certificates []install.Certificate) {
	for _, c := range certificates {
		termsafe.Fprintf(w, "certificate\t%s\t", c.Name)
		if !termcolor.IsTerminal(w) {
			termsafe.Fprintf(w, "serial %s\t", c.Serial)
		}
		termsafe.Fprintf(w, "expires %s\n", formatTime(c.NotAfter))
	}
}

// formatGenerations formats the current generation number of each certificate set, for example "3"
// or "3, web 2".
func formatGenerations(current agent.CurrentGenerations) string {
	var parts []string
	if current.Generation >= 0 {
		parts = append(parts, strconv.Itoa(current.Generation))
	}
	for _, name := range slices.Sorted(maps.Keys(current.Generations)) {
		parts = append(parts, fmt.Sprintf("%s %d", name, current.Generations[name]))
	}
	return formatList(parts)
}

// printUnverified prints the installed certificates that no probe has seen a service present.
func printUnverified(w io.Writer, unverified []install.UnverifiedCertificate) {
	for _, d := range unverified {
		label := "installed, not verified"
		for _, line := range unverifiedLines(d) {
			termsafe.Fprintf(w, "%s\t%s\n", label, line)
			label = ""
		}
	}
}

// finding is one result in the output of "omen-agent verify".
type finding struct {
	Certificate string `json:"certificate,omitempty"`
	Agent       string `json:"agent,omitempty"`
	Check       string `json:"check"`
	OK          bool   `json:"ok"`
	Detail      string `json:"detail,omitempty"`
	Action      string `json:"did,omitempty"`

	skipped bool // true if the check was skipped; Detail holds the reason
}

func convertFindings(results []install.Finding) []finding {
	findings := make([]finding, len(results))
	for i, f := range results {
		findings[i] = finding{Certificate: f.Certificate, Agent: f.Agent, Check: f.Check, OK: f.Err == nil, Detail: f.Detail, Action: f.Did}
		if f.Err != nil {
			findings[i].Detail = f.Err.Error()
		}
		if reason, ok := f.NotChecked(); ok {
			findings[i].OK = false
			findings[i].Detail = reason
			findings[i].skipped = true
		}
	}
	return findings
}

// showFindings prints the findings of "omen-agent verify". With JSON output, skipped checks are
// only logged, because scripts would read their "ok" field as a pass or a failure.
func showFindings(inv *invocation, results []install.Finding) error {
	findingsToShow := []finding{}
	for _, f := range convertFindings(results) {
		if f.skipped && inv.cli.Output == "json" {
			inv.log.Info("not checked", "certificate", f.Certificate, "check", f.Check, "reason", f.Detail)
			continue
		}
		findingsToShow = append(findingsToShow, f)
	}
	return printResult(inv, findingsToShow, printFindings)
}

// message combines the agent, action and detail of a finding into one line.
func (f finding) message() string {
	message := f.Detail
	if f.Action != "" {
		message = f.Action + "; " + message
	}
	if f.Agent != "" {
		message = f.Agent + ": " + message
	}
	return message
}

func printFindings(w io.Writer, list []finding) {
	for _, f := range list {
		verdict := termcolor.Paint(w, termcolor.Red, "FAILED")
		switch {
		case f.skipped:
			verdict = "not checked"
		case f.OK:
			verdict = termcolor.Paint(w, termcolor.Green, "ok")
		}
		termsafe.Fprintf(w, "%s\t%s\t%s\t%s\n", verdict, f.Certificate, f.Check, f.message())
	}
}

// printIdentity keeps its labels short, so that each PCR fits into a line of 80 columns, and the TPM ID
// stays on the screen.
func printIdentity(w io.Writer, i *agent.Identity) {
	termsafe.Fprintf(w, "TPM ID\t%s\n", i.TPMID)
	termsafe.Fprintf(w, "code\t%s\n", i.TPMID.Code())
	certStatus := "certified"
	if !i.Certified {
		certStatus = "NOT certified (nothing proves that the key is in a TPM)"
	}
	termsafe.Fprintf(w, "EK\t%s, %s\n", i.EK, certStatus)
	termsafe.Fprintf(w, "AK name\t%s\n", i.AKName)
	termsafe.Fprintf(w, "vendor\t%s %s, firmware %s\n", i.Manufacturer, i.Vendor, i.Firmware)
	termsafe.Fprintf(w, "resets\t%d, restarts %d\n", i.ResetCount, i.RestartCount)
	for _, pcr := range i.PCRSelection.PCRs {
		if value, ok := i.PCRs[strconv.Itoa(pcr)]; ok {
			termsafe.Fprintf(w, "PCR %d\t%s\n", pcr, value)
		}
	}
	if i.PCRDigest != "" {
		termsafe.Fprintf(w, "PCR digest\t%s (%s, PCRs %s)\n", i.PCRDigest, i.PCRSelection.Bank, formatPCRs(i.PCRSelection.PCRs))
	}
	if i.Unmeasured != "" {
		termsafe.Fprintf(w, "boot\tNOT measured: %s\n", i.Unmeasured)
	}
}

func printLoginKey(w io.Writer, i *agent.Identity) {
	termsafe.Fprintf(w, "TPM ID\t%s\n", i.TPMID)
	termsafe.Fprintf(w, "login key\t%s\n", i.LoginKey)
}

func formatPCRs(pcrs []int) string {
	numbers := make([]string, len(pcrs))
	for i, p := range pcrs {
		numbers[i] = strconv.Itoa(p)
	}
	return strings.Join(numbers, ",")
}

func formatList(items []string) string { return cmp.Or(strings.Join(items, ", "), "nothing") }
