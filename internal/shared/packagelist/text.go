// SPDX-License-Identifier: Apache-2.0

package packagelist

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// The first line of the text, and the headings of its sections.
const (
	versionLine        = "omen-package-list 1\n"
	timeHeading        = "[time]"
	readyHeading       = "[ready]"   // has no lines
	partialHeading     = "[partial]" // has no lines
	kernelHeading      = "[kernel]"
	installedHeading   = "[installed]"
	configFilesHeading = "[config-files]"
	incomingHeading    = "[incoming]"
	diversionsHeading  = "[diversions]"
	userJobsHeading    = "[user-jobs]"
	straysHeading      = "[strays]"
	moreStraysHeading  = "[more-strays]" // has no lines
)

// Digest returns the hex SHA-256 of a list's text.
func Digest(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text))) }

// String returns the canonical text of the list, which is sorted, has no duplicates, and quotes each path
// in ASCII. It does not validate the list, whereas [Parse] does.
func (l List) String() string {
	text := versionLine
	if !l.Time.IsZero() {
		text += timeHeading + "\n" + l.Time.UTC().Format(time.RFC3339Nano) + "\n"
	}
	if l.Ready {
		text += readyHeading + "\n"
	}
	if l.Partial {
		text += partialHeading + "\n"
	}
	if l.Kernel != "" {
		text += kernelHeading + "\n" + l.Kernel + "\n"
	}
	text += section(installedHeading, l.Installed, Package.String) +
		section(configFilesHeading, l.ConfigFiles, Package.String) +
		section(incomingHeading, l.Incoming, File.line) +
		section(diversionsHeading, l.Diversions, Diversion.line) +
		section(userJobsHeading, l.UserJobs, strconv.QuoteToASCII) +
		section(straysHeading, l.Strays, strconv.QuoteToASCII)
	if l.MoreStrays {
		text += moreStraysHeading + "\n"
	}
	return text
}

func section[T any](heading string, entries []T, format func(T) string) string {
	if len(entries) == 0 {
		return ""
	}
	lines := make([]string, len(entries))
	for i, entry := range entries {
		lines[i] = format(entry)
	}
	slices.Sort(lines)
	return heading + "\n" + strings.Join(slices.Compact(lines), "\n") + "\n"
}

func (f File) line() string { return f.String() + " " + f.SHA256 }

func (d Diversion) line() string {
	return strings.TrimSpace(fmt.Sprintf("%+q %+q %s", d.From, d.To, d.By))
}

// Parse reads the result of [List.String]. It accepts no other spelling, so equal lists have equal digests.
// Its errors never quote the text, which comes from a host.
func Parse(text string) (*List, error) {
	if len(text) > MaxSize {
		return nil, fmt.Errorf("the package list is longer than %d bytes", MaxSize)
	}
	if strings.Count(text, "\n") > MaxLines {
		return nil, fmt.Errorf("the package list has more than %d lines", MaxLines)
	}
	body, ok := strings.CutPrefix(text, versionLine)
	if !ok {
		return nil, fmt.Errorf("the package list does not start with %q", versionLine)
	}
	list := new(List)
	heading := ""
	number := 1
	for line := range strings.Lines(body) {
		number++
		line = strings.TrimSuffix(line, "\n")
		if strings.HasPrefix(line, "[") {
			heading = line
			list.Ready = list.Ready || heading == readyHeading
			list.Partial = list.Partial || heading == partialHeading
			continue
		}
		isValid := list.add(heading, line)
		if !isValid {
			return nil, fmt.Errorf("line %d of the package list is invalid", number)
		}
	}
	list.MoreStrays = heading == moreStraysHeading
	if len(list.Strays) > MaxStrays {
		return nil, fmt.Errorf("the package list has more than %d stray paths", MaxStrays)
	}
	if hasTooManyBuilds(list.Incoming) {
		return nil, fmt.Errorf("the package list has more than %d files of one version", maxBuilds)
	}
	if list.String() != text {
		return nil, errors.New("the package list is not in its canonical form")
	}
	return list, nil
}

func hasTooManyBuilds(files []File) bool {
	builds := map[Package]int{}
	for _, file := range files {
		builds[file.Package]++
		if builds[file.Package] > maxBuilds {
			return true
		}
	}
	return false
}

// add appends a line's entry to the field that heading names, and reports whether the entry is valid.
func (l *List) add(heading, line string) bool {
	switch heading {
	case timeHeading:
		return l.Time.UnmarshalText([]byte(line)) == nil
	case kernelHeading:
		l.Kernel = line
		return ValidKernel(line)
	case installedHeading:
		p := parsePackage(line)
		l.Installed = append(l.Installed, p)
		return p.IsValid()
	case configFilesHeading:
		p := parsePackage(line)
		l.ConfigFiles = append(l.ConfigFiles, p)
		return p.IsValid()
	case incomingHeading:
		rest, sum, _ := strings.CutLast(line, " ")
		f := File{Package: parsePackage(rest), SHA256: sum}
		l.Incoming = append(l.Incoming, f)
		return f.IsValid()
	case diversionsHeading:
		from, rest := cutPath(line)
		to, by := cutPath(rest)
		d := Diversion{From: from, To: to, By: by}
		l.Diversions = append(l.Diversions, d)
		return d.IsValid()
	case userJobsHeading:
		job, _ := cutPath(line)
		l.UserJobs = append(l.UserJobs, job)
		return ValidPath(job)
	case straysHeading:
		stray, _ := cutPath(line)
		l.Strays = append(l.Strays, stray)
		return ValidPath(stray)
	}
	return false
}

func parsePackage(line string) Package {
	name, rest, _ := strings.Cut(line, " ")
	architecture, version, _ := strings.Cut(rest, " ")
	return Package{Name: name, Architecture: architecture, Version: version}
}

// cutPath returns the quoted path at the start of line, or "" if there is none, and the rest of the line.
func cutPath(line string) (name, rest string) {
	quoted, _ := strconv.QuotedPrefix(line) // empty after an error
	name, _ = strconv.Unquote(quoted)
	return name, strings.TrimPrefix(line[len(quoted):], " ")
}
