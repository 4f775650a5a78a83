// SPDX-License-Identifier: Apache-2.0

// Package account finds the users that services run as.
//
// On the running system it reads /etc/passwd and /etc/group, and asks the name service
// for other users (SSSD, LDAP, systemd). Below another root it reads the same
// files there and nothing else, so that an image or a test directory is judged by its own
// users. It never creates, changes or guesses a user.
package account

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/sysquery"
)

// Account is a user with everything a process needs to become it.
type Account struct {
	Name   string
	Home   string
	UID    int
	GID    int   // primary group, or the group named behind the colon
	Groups []int // supplementary groups
}

// UnknownError says that a user or group of that name does not exist.
type UnknownError struct{ Name string }

// Error names the missing user.
func (e UnknownError) Error() string { return fmt.Sprintf("unknown user or group %q", e.Name) }

// Book is the user database of one root directory.
type Book struct{ root string }

// Of returns the database of root; "/" is the running system.
func Of(root string) Book { return Book{root: root} }

// Find looks up "user", "user:group" or a number, as chown and Keylime's run_as do. An unknown
// name is an UnknownError; an unknown number has group 0, as for systemd.
func (b Book) Find(spec string) (Account, error) {
	name, group, hasGroup := strings.Cut(spec, ":")
	found, err := b.user(name)
	if number, is := id(name); err != nil && is {
		found, err = Account{Name: name, Home: "/", UID: number}, nil
	}
	if err != nil || !hasGroup {
		return found, err
	}
	found.GID, err = b.group(group)
	return found, err
}

// ByUID looks up a user by number; one without a name is returned bare.
func (b Book) ByUID(uid, gid int) Account {
	found, err := b.user(strconv.Itoa(uid))
	if err != nil {
		found = Account{Name: strconv.Itoa(uid), Home: "/", UID: uid}
	}
	found.GID = gid
	return found
}

func (b Book) user(name string) (Account, error) {
	row, err := b.find("passwd", name)
	if err != nil {
		return Account{}, err
	}
	var numbers []int
	for _, text := range append([]string{row[2], row[3]}, b.groupsOf(row[0])...) {
		number, err := strconv.Atoi(text)
		if err != nil {
			return Account{}, fmt.Errorf("user %s: number %q: %w", name, text, err)
		}
		numbers = append(numbers, number)
	}
	return Account{Name: row[0], Home: row[5], UID: numbers[0], GID: numbers[1], Groups: numbers[2:]}, nil
}

func (b Book) group(name string) (int, error) {
	row, err := b.find("group", name)
	if number, is := id(name); err != nil && is {
		return number, nil
	}
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(row[2])
}

// id is a user or group that is given by number. The last number means none: chown(2).
func id(text string) (int, bool) {
	number, err := strconv.ParseUint(text, 10, 32)
	return int(number), err == nil && number < math.MaxUint32
}

// find returns the record of a name or number in passwd or group. If the file lacks it, find asks
// the name service of the running system, which may spell the name differently.
func (b Book) find(table, name string) ([]string, error) {
	rows, err := b.rows(table)
	if at := slices.IndexFunc(rows, is(name)); at >= 0 {
		return rows[at], nil
	}
	if b.root == "/" {
		lines, failed := sysquery.Names(context.Background(), table, name)
		if rows, err = parse(table, lines), safefs.IgnoreAbsent(failed); len(rows) > 0 {
			return rows[0], nil
		}
	}
	return nil, cmp.Or[error](err, UnknownError{name})
}

func is(name string) func(row []string) bool {
	return func(row []string) bool { return name != "" && (row[0] == name || row[2] == name) }
}

func (b Book) rows(table string) ([][]string, error) {
	text, err := os.ReadFile(filepath.Join(b.root, "etc", table))
	return parse(table, strings.Split(string(text), "\n")), err
}

// parse returns the records that have enough fields.
func parse(table string, lines []string) (rows [][]string) {
	fields := map[string]int{"passwd": 7, "group": 4}[table]
	for _, line := range lines {
		if row := strings.Split(line, ":"); len(row) >= fields {
			rows = append(rows, row)
		}
	}
	return rows
}

// groupsOf are the numbers of a user's supplementary groups.
func (b Book) groupsOf(name string) []string {
	var ids []string
	rows, _ := b.rows("group") //nolint:errcheck // then there are no groups
	for _, row := range rows {
		if slices.Contains(strings.Split(row[3], ","), name) {
			ids = append(ids, row[2])
		}
	}
	known, _ := b.rows("passwd") //nolint:errcheck // then the user is not in it
	if b.root != "/" || slices.ContainsFunc(known, is(name)) {
		return ids
	}
	// "name  4242 27", of a user whom the name service alone knows.
	lines, _ := sysquery.Names(context.Background(), "initgroups", name) //nolint:errcheck // an older getent cannot say
	for _, line := range lines {
		words := strings.Fields(line)
		ids = append(ids, words[min(1, len(words)):]...)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}
