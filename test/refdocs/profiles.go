// SPDX-License-Identifier: Apache-2.0

package refdocs

import (
	"regexp"
	"slices"
	"strings"

	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/program"
)

// A profile describes a built-in profile on any host. Settings with alternatives are Markdown that
// lists all of them.
type profile struct {
	Name, Usage, Probe          string
	Comment                     []string // paragraphs of the file's first comment
	Directory, Unit, Owner, Key string
	Combined                    string
	Reload                      string // empty for a plain reload of the unit
	Setups                      []setup
}

// A setup is one alternative for the lines that a service's own configuration needs.
type setup struct {
	Instruction string // Markdown that introduces the lines
	Lines       string
}

// profiles returns the built-in profiles other than Keylime's, in alphabetical order.
func profiles() ([]profile, error) {
	var all []profile
	for _, name := range slices.Sorted(slices.Values(program.BuiltInNames())) {
		if program.BuiltInProfile(name) == nil {
			continue
		}
		file, err := config.FindProgram(missingConfigPath, name)
		if err != nil {
			return nil, err
		}
		p := describeProfile(name, file)
		if len(p.Comment) == 0 {
			return nil, errUndescribed("profile", name)
		}
		all = append(all, p)
	}
	return all, nil
}

func describeProfile(name string, file *config.Program) profile {
	directories := file.Files.Folder
	if len(directories) == 0 {
		directories = []string{config.DefaultProfileDir}
	}
	withName := strings.NewReplacer("{name}", name).Replace
	combined := withName(file.Files.Combined)
	placeholders := strings.NewReplacer(
		"{name}", name, "{combined}", combined, "{agent}", "omen-agent",
		"{folder}", withName(firstUnconditional(directories)), "{unit}", firstUnconditional(file.Service.Unit),
	)
	certificate, _ := program.CertificateByProfile(name)
	p := profile{
		Name: name, Usage: certificate.Usage, Probe: file.Service.Probe, Comment: commentParagraphs(string(file.Text)),
		Directory: withName(alternatives(directories)), Unit: alternatives(file.Service.Unit),
		Owner: alternatives(file.Files.Owner), Key: alternatives(file.Key),
		Combined: combined,
		Reload:   placeholders.Replace(reloadMethod(file)),
	}
	for i, entry := range file.Add {
		entry, condition := cutCondition(entry)
		instruction, lines, _ := strings.Cut(placeholders.Replace(strings.TrimSpace(entry)), "\n")
		introduction := "Add these lines "
		if condition != "" {
			introduction = "If " + condition + ", add these lines "
		} else if i > 0 {
			introduction = "Otherwise, add these lines "
		}
		instruction = cell(introduction + quotedCommand.ReplaceAllString(instruction, "`$1`"))
		if last := len(p.Setups) - 1; last >= 0 && p.Setups[last].Lines == lines {
			p.Setups[last].Instruction = strings.TrimSuffix(p.Setups[last].Instruction, ":") + ".\n\n" + instruction
			continue
		}
		p.Setups = append(p.Setups, setup{instruction, lines})
	}
	return p
}

// reloadMethod describes how omen-agent makes a profile's service load a new certificate.
func reloadMethod(file *config.Program) string {
	command := strings.Join(file.Service.Reload, " ")
	switch {
	case strings.Contains(command, "\n"):
		return "runs a script, which `omen-agent profiles {name}` prints"
	case command != "":
		return "runs `" + command + "`"
	case file.Service.Action == config.ActionNone || len(file.Service.Unit) == 0:
		return "not needed"
	case file.Service.Action == config.ActionRestart:
		return "restarts the unit"
	}
	return ""
}

var (
	quotedCommand = regexp.MustCompile(`"(systemctl [^"]*)"`)
	pathCondition = regexp.MustCompile(`\{(/[^{}]*)\}`)
)

// cutCondition removes the path condition from a profile's entry, and describes the condition. As
// in omen-agent, the path's elements that contain a wildcard replace the condition.
func cutCondition(entry string) (value, condition string) {
	match := pathCondition.FindStringSubmatch(entry)
	if match == nil {
		return entry, ""
	}
	wildcards := slices.DeleteFunc(strings.Split(match[1], "/"), func(element string) bool { return !strings.Contains(element, "*") })
	condition = "`" + match[1] + "` exists"
	if len(wildcards) > 0 {
		condition = "exactly one path matches `" + match[1] + "`"
	}
	return strings.Replace(entry, match[0], strings.Join(wildcards, "-"), 1), condition
}

// alternatives formats the entries of a profile's setting, with their conditions.
func alternatives(entries []string) string {
	var formatted []string
	for _, entry := range entries {
		value, condition := cutCondition(entry)
		if condition != "" {
			condition = " if " + condition
		}
		formatted = append(formatted, "`"+value+"`"+condition)
	}
	return strings.Join(formatted, ", or else ")
}

func firstUnconditional(entries []string) string {
	for _, entry := range entries {
		if !pathCondition.MatchString(entry) {
			return entry
		}
	}
	return ""
}

// commentParagraphs returns the paragraphs of the "#" comment at the start of text.
func commentParagraphs(text string) (paragraphs []string) {
	var comment strings.Builder
	for line := range strings.Lines(text) {
		content, ok := strings.CutPrefix(strings.TrimSpace(line), "#")
		if !ok {
			break
		}
		comment.WriteString(content + "\n")
	}
	for paragraph := range strings.SplitSeq(comment.String(), "\n\n") {
		if paragraph = singleLine(paragraph); paragraph != "" {
			paragraphs = append(paragraphs, paragraph)
		}
	}
	return paragraphs
}

// keylimeCertificate returns the certificate of one of Keylime's profiles. The result is empty for
// a profile without a certificate.
func keylimeCertificate(profileName string) program.Certificate {
	certificate, _ := program.CertificateByProfile(profileName)
	return certificate
}
