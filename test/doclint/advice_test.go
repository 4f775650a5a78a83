// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"cmp"
	"go/ast"
	"go/parser"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
)

var (
	// foreignCommandPattern matches the start of a command of a program other than Omen's.
	foreignCommandPattern = regexp.MustCompile(`(?:^|[^\w/.-])(` + strings.Join([]string{
		`bao (?:write|patch|delete|login)\b`,
		`bao (?:kv metadata|kv|secrets|operator|token|policy|auth|plugin|namespace|lease|audit|pki) [a-z-]+`,
		`systemctl (?:--\S+ )*(?:[a-z-]+|…)`,
		`keylime_tenant -c \S*[\w…]`,
		`(?:tpm2_\w+|keylime_upgrade_config|update-grub|update-ca-\w+|(?:ldap|slap)modify)\b`,
		`(?:rm|rmdir|mv|ln|cp|dd|chown|chgrp|chmod|chattr|setfacl|mkdir|user(?:add|mod|del)|swapoff|mokutil|umount|pkill|killall|restorecon|setenforce|ssh-keygen) `,
		`(?:install|mount|kill|sed|truncate|sudo|rpm|dpkg) -\w`,
		`(?:apt|apt-get|dnf) (?:install|remove|purge)|openssl (?:req|x509)|timedatectl set`,
	}, "|") + `)`)
	readOnlyPattern = regexp.MustCompile(`^(bao .* (get|list|read|capabilities|lookup)|systemctl (status|cat|show|list-.*|is-.*)|keylime_tenant -c list.*)$`)
)

// changingCommands returns the commands of other programs in text, unless they are known only to read.
func changingCommands(text string) (commands []string) {
	for _, match := range foreignCommandPattern.FindAllStringSubmatch(text, -1) {
		if command := strings.TrimSpace(match[1]); !readOnlyPattern.MatchString(command) {
			commands = append(commands, command)
		}
	}
	return commands
}

// joinWords returns the command that a list of arguments makes, with "…" for each computed argument.
func joinWords(args []ast.Expr) string {
	var words []string
	for _, arg := range args {
		word := stringLiteral(arg)
		if word == "" || strings.Contains(word, " ") { // a longer literal is a separate message
			word = "…"
		}
		words = append(words, word)
	}
	return strings.Join(words, " ")
}

// printedRequestPattern matches a request to OpenBao that is formatted as a bao command.
var printedRequestPattern = regexp.MustCompile(`^(?:openbao\.(Write|Patch|Delete)\(.*|.*\.Revoke\()\)$`)

// textsOf returns the string literals below node, and the commands that it builds from words or requests.
func textsOf(node ast.Node) []string {
	texts := stringLiterals(node)
	for n := range ast.Preorder(node) {
		switch n := n.(type) {
		case *ast.CompositeLit:
			texts = append(texts, joinWords(n.Elts))
		case *ast.CallExpr:
			texts = append(texts, commandsOfCall(n)...)
		}
	}
	return texts
}

func commandsOfCall(call *ast.CallExpr) (commands []string) {
	callee, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return nil
	}
	var printed []ast.Expr
	switch name := callee.Sel.Name; {
	case types.ExprString(callee) == "termsafe.Command":
		return []string{joinWords(call.Args)}
	case name == "String":
		printed = []ast.Expr{callee.X}
	case strings.HasSuffix(name, "f"):
		printed = call.Args
	}
	for _, value := range printed {
		if match := printedRequestPattern.FindStringSubmatch(types.ExprString(value)); match != nil {
			commands = append(commands, "bao "+strings.ToLower(cmp.Or(match[1], "write")))
		}
	}
	return commands
}

func declarationName(decl ast.Node) string {
	if function, ok := decl.(*ast.FuncDecl); ok {
		return function.Name.Name
	}
	for n := range ast.Preorder(decl) {
		if name, ok := n.(*ast.Ident); ok {
			return name.Name
		}
	}
	return ""
}

// scriptMessagePattern matches what a package script prints.
var scriptMessagePattern = regexp.MustCompile(`(?m)echo "[^"]*"|<<-?'?[A-Z]+'?.*\n(?s:.*?)^\s*[A-Z]+$`)

// productTexts returns the product's strings, by "FILE:DECLARATION" for Go, and by a pattern for other files.
func productTexts(t *testing.T) map[string][]string {
	t.Helper()
	texts := map[string][]string{}
	for path, file := range parseGoFiles(t, isProductFile, "attest", "cmd", "install", "internal", "issuer", "plugin") {
		if path == "internal/util/termwrap/phrase.go" { // only lists the names of programs
			continue
		}
		for _, decl := range file.Decls {
			place := path + ":" + declarationName(decl)
			texts[place] = append(texts[place], textsOf(decl)...)
		}
	}
	for _, pattern := range []string{"internal/shared/program/data/*.toml", "internal/shared/program/*.toml"} {
		for _, path := range must.Get(filepath.Glob(filepath.Join(repoRoot, pattern)))(t) {
			texts[pattern] = append(texts[pattern], string(must.Get(os.ReadFile(path))(t)))
		}
	}
	for _, path := range must.Get(filepath.Glob(filepath.Join(repoRoot, "dist/*/*.sh")))(t) {
		texts[strings.TrimPrefix(path, repoRoot+"/")] = scriptMessagePattern.FindAllString(string(must.Get(os.ReadFile(path))(t)), -1)
	}
	return texts
}

const exceptionsFile = "harmless-commands.txt"

func TestHintsHaveOnlyHarmlessCommands(t *testing.T) {
	isUsed := map[string]bool{}
	for line := range strings.Lines(string(must.Get(os.ReadFile(exceptionsFile))(t))) {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		fields := strings.Split(line, " | ")
		if len(fields) != 3 {
			t.Fatalf("%s: want PLACE | COMMANDS | REASON, got %q", exceptionsFile, line)
		}
		for command := range strings.SplitSeq(fields[1], ", ") {
			isUsed[fields[0]+" | "+command] = false
		}
	}
	for place, texts := range productTexts(t) {
		for _, command := range changingCommands(strings.Join(texts, "\n")) {
			key := place + " | " + command
			if _, isListed := isUsed[key]; !isListed {
				t.Errorf("%s: say what must be true instead, or explain in %s why the command is harmless under every cause", key, exceptionsFile)
			}
			isUsed[key] = true
		}
	}
	for key, used := range isUsed {
		if !used {
			t.Errorf("%s no longer needs the exception %s", exceptionsFile, key)
		}
	}
}

func TestScanFindsEachFormOfCommand(t *testing.T) {
	for source, want := range map[string][]string{
		"`run \"bao token revoke -self\"`":                {"bao token revoke"},
		`termsafe.Command("rm", script)`:                  {"rm"},
		`[]string{"keylime_tenant", "-c", verb}`:          {"keylime_tenant -c …"},
		`p.Notef("delete it: %s", openbao.Delete(path))`:  {"bao delete"},
		`"run: " + openbao.Patch(path, fields).String()`:  {"bao patch"},
		`p.Add("delete the role", openbao.Delete(path))`:  nil,
		`"bao kv metadata get PATH, or systemctl status"`: nil,
	} {
		texts := textsOf(must.Get(parser.ParseExpr(source))(t))
		if got := changingCommands(strings.Join(texts, "\n")); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", source, got, want)
		}
	}
}

// hostCodePattern matches the places whose messages omen-agent can print.
var hostCodePattern = regexp.MustCompile(`(^|\./)(cmd/omen-agent|install|internal/(host|install|keylime|shared|signedboot|system))/`)

func TestHintsNameExistingSections(t *testing.T) {
	checked := 0
	for place, texts := range productTexts(t) {
		text := strings.Join(texts, "\n")
		if strings.Count(text, `" in the manual`) != strings.Count(text, `" in the manual (`) {
			t.Errorf("%s names a section without its page", place)
		}
		if hostCodePattern.MatchString(place) && strings.Contains(text, `" in /usr/share/doc/`) {
			t.Errorf("%s names a path that hosts lack", place)
		}
		for _, reference := range mdtest.FindReferences(text) {
			checked++
			if _, err := reference.Read(repoRoot); err != nil {
				t.Errorf("%s: %v", place, err)
			}
		}
	}
	if checked == 0 {
		t.Error("no hint names a section")
	}
}
