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
func (db Book) Find(spec string) (Account, error) {
	name, group, hasGroup := strings.Cut(spec, ":")
	acct, err := db.lookupUser(name)
	if uid, ok := parseID(name); err != nil && ok {
		acct, err = Account{Name: name, Home: "/", UID: uid}, nil
	}
	if err != nil || !hasGroup {
		return acct, err
	}
	acct.GID, err = db.lookupGroup(group)
	return acct, err
}

// ByUID looks up a user by number; one without a name is returned bare.
func (db Book) ByUID(uid, gid int) Account {
	acct, err := db.lookupUser(strconv.Itoa(uid))
	if err != nil {
		acct = Account{Name: strconv.Itoa(uid), Home: "/", UID: uid}
	}
	acct.GID = gid
	return acct
}

func (db Book) lookupUser(name string) (Account, error) {
	row, err := db.findRow("passwd", name)
	if err != nil {
		return Account{}, err
	}
	var ids []int
	for _, text := range append([]string{row[2], row[3]}, db.supplementaryGIDs(row[0])...) {
		id, err := strconv.Atoi(text)
		if err != nil {
			return Account{}, fmt.Errorf("user %s: number %q: %w", name, text, err)
		}
		ids = append(ids, id)
	}
	return Account{Name: row[0], Home: row[5], UID: ids[0], GID: ids[1], Groups: ids[2:]}, nil
}

func (db Book) lookupGroup(name string) (int, error) {
	row, err := db.findRow("group", name)
	if gid, ok := parseID(name); err != nil && ok {
		return gid, nil
	}
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(row[2])
}

// parseID is a user or group that is given by number. The last number means none: chown(2).
func parseID(text string) (int, bool) {
	n, err := strconv.ParseUint(text, 10, 32)
	return int(n), err == nil && n < math.MaxUint32
}

// findRow returns the record of a name or number in passwd or group. If the file lacks it, find asks
// the name service of the running system, which may spell the name differently.
func (db Book) findRow(table, name string) ([]string, error) {
	rows, err := db.readRows(table)
	if i := slices.IndexFunc(rows, matchesName(name)); i >= 0 {
		return rows[i], nil
	}
	if db.root == "/" {
		lines, queryErr := sysquery.Names(context.Background(), table, name)
		if rows, err = parseRows(table, lines), safefs.IgnoreAbsent(queryErr); len(rows) > 0 {
			return rows[0], nil
		}
	}
	return nil, cmp.Or[error](err, UnknownError{name})
}

func matchesName(name string) func(row []string) bool {
	return func(row []string) bool { return name != "" && (row[0] == name || row[2] == name) }
}

func (db Book) readRows(table string) ([][]string, error) {
	data, err := os.ReadFile(filepath.Join(db.root, "etc", table))
	return parseRows(table, strings.Split(string(data), "\n")), err
}

// parseRows returns the records that have enough fields.
func parseRows(table string, lines []string) (rows [][]string) {
	minFields := map[string]int{"passwd": 7, "group": 4}[table]
	for _, line := range lines {
		if row := strings.Split(line, ":"); len(row) >= minFields {
			rows = append(rows, row)
		}
	}
	return rows
}

// supplementaryGIDs are the numbers of a user's supplementary groups.
func (db Book) supplementaryGIDs(name string) []string {
	var ids []string
	rows, _ := db.readRows("group") //nolint:errcheck // then there are no groups
	for _, row := range rows {
		if slices.Contains(strings.Split(row[3], ","), name) {
			ids = append(ids, row[2])
		}
	}
	localUsers, _ := db.readRows("passwd") //nolint:errcheck // then the user is not in it
	if db.root != "/" || slices.ContainsFunc(localUsers, matchesName(name)) {
		return ids
	}
	// "name  4242 27", of a user whom the name service alone knows.
	lines, _ := sysquery.Names(context.Background(), "initgroups", name) //nolint:errcheck // an older getent cannot say
	for _, line := range lines {
		fields := strings.Fields(line)
		ids = append(ids, fields[min(1, len(fields)):]...)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}
