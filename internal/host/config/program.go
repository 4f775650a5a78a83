// SPDX-License-Identifier: Apache-2.0

package config

import (
	"bytes"
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/unitfile"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// ProgramsFolder is where a host describes programs of its own, beside agent.toml.
const ProgramsFolder = "programs"

// A Program is what a host has to know of one: a data file with keys of [[certificate]]. Of a
// list the first entry counts that this host has, else the last.
type Program struct {
	Add       Names  `toml:"add"`        // where to add lines to the program's own configuration, then the lines
	NotServed string `toml:"not_served"` // the remedy if the program keeps presenting another certificate
	Key       Names  `toml:"key"`
	Files     struct {
		Files
		Folder Names `toml:"folder"`
		Owner  Names `toml:"owner"`
	} `toml:"files"`
	Service struct {
		Service
		Unit Names `toml:"unit"`
	} `toml:"service"`

	File string `toml:"-"` // of the host; "": it is built in
	Text []byte `toml:"-"`

	fromProfile profileOrigin // to the certificate that uses this profile
}

// FindProgram returns what the host with this agent.toml knows of a program: its own data file
// replaces one that is built in.
func FindProgram(configPath, name string) (*Program, error) {
	if p, ok := program.Find(name); !ok || p.Certificates[0].Keylime {
		return nil, unknownProgramError(configPath, name)
	}
	path := programFile(configPath, name)
	text, err := readTrusted(path)
	switch {
	case err == nil:
		return parseProgram(path, text)
	case !errors.Is(err, fs.ErrNotExist):
		return nil, err
	}
	if text = program.Data(name); text == nil {
		return nil, unknownProgramError(configPath, name)
	}
	return parseProgram("", text)
}

func programFile(configPath, name string) string {
	return filepath.Join(filepath.Dir(configPath), ProgramsFolder, name+".toml")
}

func parseProgram(path string, text []byte) (*Program, error) {
	text = bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n")) // lines of add are pasted as they stand
	p := &Program{File: path, Text: text}
	meta, err := toml.Decode(string(text), p)
	if err != nil {
		return nil, syntaxError(path, err)
	}
	if unknown := meta.Undecoded(); len(unknown) > 0 {
		return nil, unknownKeyError(path, text, unknown[0])
	}
	if len(meta.Keys()) == 0 {
		return nil, &Error{File: path, Err: errors.New("it is empty"), Hint: "omen-agent programs nginx prints an example"}
	}
	return p, nil
}

// ErrUnknownProgram is said of a word that stands for nothing on this host.
var ErrUnknownProgram = errors.New("this host does not know the program")

// unknownProgramError returns an error that suggests a similar word, or where to describe the program.
func unknownProgramError(configPath, name string) error {
	profiles := append(program.Words(), General, program.Trust, program.TrustAnyName)
	for _, p := range keylime.Profiles() {
		profiles = append(profiles, p.Name)
	}
	suggestion := program.Meant(name, profiles)
	if slices.Contains(profiles, "keylime-"+name) {
		suggestion = "keylime-" + name
	}
	hint := "describe it in " + programFile(configPath, name) + ", then run the command again. omen-agent programs nginx prints an example"
	if suggestion != "" {
		hint = "did you mean " + suggestion + "?"
	} else if _, ok := program.Find(name); !ok {
		hint = errhint.Of(program.Check(name))
	}
	return errhint.Errorf(hint, "%w %s", ErrUnknownProgram, name)
}

// ProgramWords are the programs that the host with this agent.toml knows: all that are built in,
// and all that have a data file.
func ProgramWords(configPath string) []string {
	files, _ := filepath.Glob(programFile(configPath, "*")) // the pattern is one
	names := program.Words()
	for _, file := range files {
		names = append(names, strings.TrimSuffix(filepath.Base(file), ".toml"))
	}
	return program.Sorted(names)
}

// expandProfile replaces a program's word by profile general with that program's keys. Keys in
// agent.toml take precedence.
func (c *Certificate) expandProfile(configPath string) {
	if _, isKeylime := keylime.Find(c.Profile); isKeylime || c.Profile == General || c.Profile == "" {
		return
	}
	if c.isTrust() && !hostRoot("").exists(programFile(configPath, c.Profile)) { // a host may have had a program of that name before
		c.profileErr = c.checkTrustTable()
		return
	}
	if c.program, c.profileErr = FindProgram(configPath, c.Profile); c.profileErr != nil {
		return
	}
	programCert, _ := program.ByProfile(c.Profile)
	c.Profile, c.programName = General, c.Profile
	setDefault(&c.ForUsage, programCert.Usage)
	explicit := *c
	c.applyProfile(c.program.resolve(""))
	c.program.fromProfile = diffProfileOrigin(&explicit, c)
}

// checkTrustTable refuses any other key in the table of the system's store, and any other name.
func (c *Certificate) checkTrustTable() error {
	if reflect.DeepEqual(*c, Certificate{Name: program.Trust, Profile: c.Profile}) {
		return nil
	}
	return errhint.Errorf(`use name = "trust" and profile, and remove the other lines: the roots are those of anchor in [pki]`,
		"profile %s has a fixed name, and no other keys", c.Profile)
}

// applyProfile gives a certificate the keys of its program that agent.toml does not say.
func (c *Certificate) applyProfile(profile Certificate) {
	setDefault(&profile.Files.Folder, "/etc/ssl/omen/{name}")
	setDefault(&c.Key, profile.Key)
	fillUnsetFields(&c.Files, profile.Files, strings.NewReplacer("{name}", c.Name))
	defaults := profile.Service.defaultsFor(c.Service, c.ForUsage)
	setDefault(&c.Service.Unit, c.placeholders().Replace(defaults.Unit)) // first, since reload can refer to it
	fillUnsetFields(&c.Service, defaults, c.placeholders())
	if s := c.Service; s.Unit != "" || len(s.Start) > 0 || len(s.Reload) > 0 || s.Signal != "" {
		setDefault(&c.Service.Action, Reload)
	}
}

// defaultsFor returns the defaults that fit the keys in agent.toml. A start, reload or signal there
// replaces the program's whole way of reloading, and a client has no probe.
func (s Service) defaultsFor(explicit Service, usage string) Service {
	if usage == Client {
		s.Probe = ""
	}
	if len(explicit.Start) > 0 || len(explicit.Reload) > 0 || explicit.Signal != "" {
		return Service{Probe: s.Probe}
	}
	if explicit.Action != "" && explicit.Action != Reload {
		s.Reload, s.Signal = nil, ""
	}
	return s
}

// fillUnsetFields gives a table the keys that it lacks, with what stands for {name} and the like filled in.
func fillUnsetFields[T any](target *T, defaults T, placeholders *strings.Replacer) {
	dst, src := reflect.ValueOf(target).Elem(), reflect.ValueOf(defaults)
	for i := range dst.NumField() {
		if !dst.Field(i).IsZero() {
			continue
		}
		switch value := src.Field(i).Interface().(type) {
		case string:
			dst.Field(i).SetString(placeholders.Replace(value))
		case []string:
			expanded := slices.Clone(value)
			for j := range expanded {
				expanded[j] = placeholders.Replace(expanded[j])
			}
			dst.Field(i).Set(reflect.ValueOf(expanded))
		}
	}
}

// placeholders fills in what a data file cannot know.
func (c *Certificate) placeholders() *strings.Replacer {
	return strings.NewReplacer("{folder}", c.Files.Folder, "{combined}", c.Files.Combined, "{name}", c.Name, "{unit}", c.Service.Unit, "{agent}", agentPath())
}

// agentPath returns the path of this program, or where the packages install it if that is unknown.
func agentPath() string {
	path, err := os.Executable()
	if err != nil {
		return "/usr/bin/omen-agent"
	}
	return path
}

// ProfileName returns the profile as written in agent.toml, where Profile has general for a word.
func (c *Certificate) ProfileName() string { return cmp.Or(c.programName, c.Profile) }

// IsBuiltIn reports whether the program is one that was tried with omen-agent.
func (c *Certificate) IsBuiltIn() bool { return c.program != nil && c.program.File == "" }

// ProgramFile is the data file of this host that describes the program, "" for none.
func (c *Certificate) ProgramFile() string {
	if c.program == nil {
		return ""
	}
	return c.program.File
}

// Advice returns what to do if the program does not present its certificate yet, "" if that is unknown.
func (c *Certificate) Advice() string { return cmp.Or(c.LinesToAdd(), c.NotServedHint()) }

// LinesToAdd returns the lines that the program's own configuration needs, "" if they are unknown.
func (c *Certificate) LinesToAdd() string {
	if c.program == nil || len(c.program.Add) == 0 {
		return ""
	}
	return c.expandHint("add " + hostRoot("").pick(c.program.Add, acceptAny))
}

// NotServedHint returns the profile's remedy for a program that presents another certificate, or "".
func (c *Certificate) NotServedHint() string {
	if c.program == nil {
		return ""
	}
	return c.expandHint(c.program.NotServed)
}

// expandHint fills in the placeholders of a text from a data file.
func (c *Certificate) expandHint(text string) string {
	if c.Service.Unit == "" {
		text = strings.NewReplacer("systemctl reload {unit}", "reload the program", "systemctl restart {unit}", "restart the program", "{unit}", "its unit").Replace(text)
	}
	return c.placeholders().Replace(strings.TrimSpace(text))
}

// resolve returns what a program's data file says of the host below root, which is "" for this one.
func (p *Program) resolve(root string) Certificate {
	h := hostRoot(root)
	c := Certificate{Files: p.Files.Files, Service: p.Service.Service}
	c.Key = h.pick(p.Key, acceptAny)
	c.Files.Folder = h.pick(p.Files.Folder, func(dir string) bool { return h.exists(filepath.Dir(dir)) })
	c.Files.Owner = h.pick(p.Files.Owner, h.hasUser)
	c.Service.Unit = h.pick(p.Service.Unit, h.hasUnit)
	c.normalize()
	return c
}

// A hostRoot is the root folder of one.
type hostRoot string

func acceptAny(string) bool { return true }

// pick returns the first entry of a list that the host has, else the last.
func (h hostRoot) pick(candidates Names, isPresent func(entry string) bool) string {
	for _, entry := range candidates {
		if expanded, hasCondition, satisfied := h.evalPathCondition(entry); satisfied && (hasCondition || isPresent(expanded)) {
			return expanded
		}
	}
	if len(candidates) == 0 {
		return ""
	}
	return candidates[len(candidates)-1]
}

// pathConditionPattern is a path in braces, which may be a pattern.
var pathConditionPattern = regexp.MustCompile(`\{(/[^{}]*)\}`)

// evalPathCondition looks for the path in braces that an entry may have. Exactly one must be there, and the
// parts of it that the pattern leaves open take the place of the braces, joined by a hyphen.
func (h hostRoot) evalPathCondition(entry string) (expanded string, hasCondition, satisfied bool) {
	condition := pathConditionPattern.FindStringSubmatch(entry)
	if condition == nil {
		return entry, false, true
	}
	matches, err := filepath.Glob(string(h) + condition[1])
	if err != nil || len(matches) != 1 {
		return "", true, false
	}
	var wildcardParts []string
	parts := strings.Split(strings.TrimPrefix(matches[0], string(h)), "/")
	for i, part := range strings.Split(condition[1], "/") {
		if strings.Contains(part, "*") {
			wildcardParts = append(wildcardParts, parts[i])
		}
	}
	expanded = strings.Replace(entry, condition[0], strings.Join(wildcardParts, "-"), 1)
	return expanded, true, len(wildcardParts) == 0 || unitNamePattern.MatchString(expanded)
}

func (h hostRoot) exists(path string) bool {
	_, err := os.Stat(string(h) + path)
	return err == nil
}

// hasUnit reports whether there is a file of a unit, or of the template of an instance.
func (h hostRoot) hasUnit(name string) bool {
	normalizeUnit(&name)
	if slices.ContainsFunc(unitfile.Folders, func(dir string) bool { return h.exists(dir + "/" + name) }) {
		return true
	}
	template, _ := unitfile.Template(name)
	return template != "" && h.hasUnit(template)
}

// maxPasswdSize bounds /etc/passwd, in bytes.
const maxPasswdSize = 16 << 20

// hasUser reports whether /etc/passwd has a user, of "user" or "user:group": packages add theirs
// there.
func (h hostRoot) hasUser(owner string) bool {
	text, err := safefs.ReadFile(string(h)+"/etc/passwd", maxPasswdSize)
	name, _, _ := strings.Cut(owner, ":")
	return err == nil && strings.Contains("\n"+string(text), "\n"+name+":")
}
