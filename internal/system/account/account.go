// SPDX-License-Identifier: Apache-2.0

// Package account looks up the users that services run as. Start with [ForRoot] and
// [Database.Find].
//
// On the running system, it reads /etc/passwd and /etc/group, and queries the name service (SSSD,
// LDAP, systemd) for other users. For any other root directory it reads only the two files below
// that root, so that an image or a test directory uses its own users. It never creates, changes or
// guesses a user.
package account

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/sysquery"
)

// Account is a user, with the IDs and home directory needed to run a process as that user.
type Account struct {
	Name   string
	Home   string
	UID    int
	GID    int   // primary group, or the group given in "user:group"
	Groups []int // supplementary groups
}

// UnknownError is returned if no user or group with the given name exists.
type UnknownError struct{ Name string }

// Error returns a message that names the missing user or group.
func (e UnknownError) Error() string { return fmt.Sprintf("unknown user or group %q", e.Name) }

// Database is the user and group database of one root directory.
type Database struct{ root string }

// ForRoot returns the database below root. Pass "/" for the running system.
func ForRoot(root string) Database { return Database{root: root} }

// Find looks up "user", "user:group" or numeric IDs, in the syntax of chown and Keylime's run_as.
// It returns an [UnknownError] for an unknown name. A numeric UID without a passwd entry is
// accepted and gets group 0, as in systemd.
func (db Database) Find(spec string) (Account, error) {
	name, group, hasGroup := strings.Cut(spec, ":")
	acct, err := db.lookupUser(name)
	if err != nil {
		uid, ok := parseID(name)
		if !ok {
			return Account{}, err
		}
		acct = Account{Name: name, Home: "/", UID: uid}
	}
	if !hasGroup {
		return acct, nil
	}
	acct.GID, err = db.lookupGroup(group)
	return acct, err
}

// ByUID returns the account with the given UID, and sets its group to gid. If the lookup fails, the
// account is named after its UID and has no supplementary groups.
func (db Database) ByUID(uid, gid int) Account {
	acct, err := db.lookupUser(strconv.Itoa(uid))
	if err != nil {
		acct = Account{Name: strconv.Itoa(uid), Home: "/", UID: uid}
	}
	acct.GID = gid
	return acct
}

func (db Database) lookupUser(name string) (Account, error) {
	row, err := db.findRow("passwd", name)
	if err != nil {
		return Account{}, err
	}
	groups, err := db.supplementaryGIDs(row[0])
	if err != nil {
		return Account{}, fmt.Errorf("groups of user %s: %w", name, err)
	}
	var ids []int
	for _, text := range append([]string{row[2], row[3]}, groups...) {
		id, err := strconv.Atoi(text)
		if err != nil {
			return Account{}, fmt.Errorf("user %s: invalid ID %q: %w", name, text, err)
		}
		ids = append(ids, id)
	}
	return Account{Name: row[0], Home: row[5], UID: ids[0], GID: ids[1], Groups: ids[2:]}, nil
}

func (db Database) lookupGroup(name string) (int, error) {
	row, err := db.findRow("group", name)
	if err != nil {
		if gid, ok := parseID(name); ok {
			return gid, nil
		}
		return 0, err
	}
	return strconv.Atoi(row[2])
}

// parseID parses a numeric UID or GID. It rejects the highest 32-bit value, which chown(2) reserves
// for "no ID".
func parseID(text string) (int, bool) {
	n, err := strconv.ParseUint(text, 10, 32)
	return int(n), err == nil && n < math.MaxUint32
}

// findRow returns the passwd or group entry for a name or numeric ID. If the file has no such
// entry, findRow queries the running system's name service, which may spell the name differently.
func (db Database) findRow(table, name string) ([]string, error) {
	rows, err := db.readRows(table)
	if i := slices.IndexFunc(rows, matchesName(name)); i >= 0 {
		return rows[i], nil
	}
	if db.root == "/" {
		lines, queryErr := sysquery.Getent(context.Background(), table, name)
		if rows := parseRows(table, lines); len(rows) > 0 {
			return rows[0], nil
		}
		err = safefs.IgnoreNotExist(queryErr)
	}
	return nil, cmp.Or[error](err, UnknownError{name})
}

func matchesName(name string) func(row []string) bool {
	return func(row []string) bool { return name != "" && (row[0] == name || row[2] == name) }
}

func (db Database) readRows(table string) ([][]string, error) {
	data, err := os.ReadFile(filepath.Join(db.root, "etc", table))
	return parseRows(table, strings.Split(string(data), "\n")), err
}

// parseRows splits passwd or group lines into fields. It skips lines that have too few fields.
func parseRows(table string, lines []string) (rows [][]string) {
	minFields := map[string]int{"passwd": 7, "group": 4}[table]
	for _, line := range lines {
		if row := strings.Split(line, ":"); len(row) >= minFields {
			rows = append(rows, row)
		}
	}
	return rows
}

// supplementaryGIDs returns the IDs of a user's supplementary groups.
func (db Database) supplementaryGIDs(name string) ([]string, error) {
	var ids []string
	rows, err := db.readRows("group")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, row := range rows {
		if slices.Contains(strings.Split(row[3], ","), name) {
			ids = append(ids, row[2])
		}
	}
	localUsers, err := db.readRows("passwd")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if db.root != "/" || slices.ContainsFunc(localUsers, matchesName(name)) {
		return ids, nil
	}
	// The user is not in /etc/passwd, so query the name service. getent prints the user's name
	// followed by the GIDs, as in "name 4242 27".
	lines, _ := sysquery.Getent(context.Background(), "initgroups", name) //nolint:errcheck // older versions of getent lack initgroups
	for _, line := range lines {
		fields := strings.Fields(line)
		ids = append(ids, fields[min(1, len(fields)):]...)
	}
	slices.Sort(ids)
	return slices.Compact(ids), nil
}
