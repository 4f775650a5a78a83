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
	"funlab.casa/omen/internal/util/termsafe"
)

// show writes a value as JSON or as text.
func show[T any](j *job, value T, text func(io.Writer, T)) error {
	return termsafe.Show(j.stdout, j.cli.Output == "json", value, text)
}

func when(t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	return t.Local().Format("2006-01-02 15:04:05 MST")
}

func outcomeText(w io.Writer, o *agent.Outcome) {
	termsafe.Fprintf(w, "host\t%s\n", o.Host)
	termsafe.Fprintf(w, "generation\t%s\n", generations(o.InUse))
	for _, c := range o.Certificates {
		termsafe.Fprintf(w, "certificate\t%s\tserial %s\tuntil %s\n", c.Name, c.Serial, when(c.NotAfter))
	}
	for _, s := range o.Secrets {
		termsafe.Fprintf(w, "secret\t%s\t%s\n", s.Name, secretText(s))
	}
	termsafe.Fprintf(w, "restarted\t%s\n", list(o.Restarted))
	doubtsText(w, o.Doubts)
}

// generations names those in use: "3", or "3, web 2".
func generations(u agent.InUse) string {
	var all []string
	if u.Generation >= 0 {
		all = append(all, strconv.Itoa(u.Generation))
	}
	for _, name := range slices.Sorted(maps.Keys(u.Generations)) {
		all = append(all, fmt.Sprintf("%s %d", name, u.Generations[name]))
	}
	return list(all)
}

// doubtsText prints the certificates that are installed but were not seen served.
func doubtsText(w io.Writer, doubts []install.Doubt) {
	for _, d := range doubts {
		label := "installed, not proven"
		for _, line := range doubtText(d) {
			termsafe.Fprintf(w, "%s\t%s\n", label, line)
			label = ""
		}
	}
}

// finding is one answer of verify.
type finding struct {
	Certificate string `json:"certificate,omitempty"`
	Agent       string `json:"agent,omitempty"`
	Check       string `json:"check"`
	OK          bool   `json:"ok"`
	Detail      string `json:"detail,omitempty"`
	Did         string `json:"did,omitempty"`

	notChecked bool // Detail has the reason
}

func findings(list []install.Finding) []finding {
	shown := make([]finding, len(list))
	for i, f := range list {
		shown[i] = finding{Certificate: f.Certificate, Agent: f.Agent, Check: f.Check, OK: f.Err == nil, Detail: f.Detail, Did: f.Did}
		if f.Err != nil {
			shown[i].Detail = f.Err.Error()
		}
		if reason, ok := f.NotChecked(); ok {
			shown[i].OK, shown[i].Detail, shown[i].notChecked = false, reason, true
		}
	}
	return shown
}

// showFindings prints the findings of verify. JSON lists only the checks that were made, because
// scripts take "ok" for passed or failed; the others are logged.
func showFindings(j *job, found []install.Finding) error {
	shown := []finding{}
	for _, f := range findings(found) {
		if f.notChecked && j.cli.Output == "json" {
			j.log.Info("not checked", "certificate", f.Certificate, "check", f.Check, "reason", f.Detail)
			continue
		}
		shown = append(shown, f)
	}
	return show(j, shown, findingsText)
}

// said is everything of a finding that is words.
func (f finding) said() string {
	said := f.Detail
	if f.Did != "" {
		said = f.Did + "; " + said
	}
	if f.Agent != "" {
		said = f.Agent + ": " + said
	}
	return said
}

func findingsText(w io.Writer, list []finding) {
	for _, f := range list {
		verdict := "WRONG"
		switch {
		case f.notChecked:
			verdict = "not checked"
		case f.OK:
			verdict = "ok"
		}
		termsafe.Fprintf(w, "%s\t%s\t%s\t%s\n", verdict, f.Certificate, f.Check, f.said())
	}
}

func identityText(w io.Writer, i *agent.Identity) {
	termsafe.Fprintf(w, "TPM ID\t%s\n", i.TPMID)
	termsafe.Fprintf(w, "code\t%s\n", i.TPMID.Code())
	vouched := "certified"
	if !i.Certified {
		vouched = "NOT certified: no proof that it is in a TPM"
	}
	termsafe.Fprintf(w, "endorsement key\t%s, %s\n", i.EK, vouched)
	termsafe.Fprintf(w, "AK name\t%s\n", i.AKName)
	termsafe.Fprintf(w, "vendor\t%s %s, firmware %s\n", i.Manufacturer, i.Vendor, i.Firmware)
	termsafe.Fprintf(w, "resets\t%d, restarts %d\n", i.ResetCount, i.RestartCount)
	for _, pcr := range i.PCRSelection.PCRs {
		if value, read := i.PCRs[strconv.Itoa(pcr)]; read {
			termsafe.Fprintf(w, "PCR %d\t%s\n", pcr, value)
		}
	}
	if i.PCRDigest != "" {
		termsafe.Fprintf(w, "PCR digest\t%s (%s, PCRs %s)\n", i.PCRDigest, i.PCRSelection.Bank, pcrList(i.PCRSelection.PCRs))
	}
	if i.Unmeasured != "" {
		termsafe.Fprintf(w, "boot\tNOT measured: %s\n", i.Unmeasured)
	}
}

func pcrList(pcrs []int) string {
	words := make([]string, len(pcrs))
	for i, p := range pcrs {
		words[i] = strconv.Itoa(p)
	}
	return strings.Join(words, ",")
}

func list(words []string) string { return cmp.Or(strings.Join(words, ", "), "nothing") }
