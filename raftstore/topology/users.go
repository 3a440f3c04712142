package topology

import (
	"fmt"
	"maps"
	"strconv"
	"strings"
	"unicode/utf8"
)

// MaxUsers is the maximum number of users, and maxRules the maximum size of one user's ACL rules in bytes.
const (
	MaxUsers = 1000
	maxRules = 64 << 10
)

// UserSet creates, updates or removes a user.
type UserSet struct {
	Name string `json:"name"`
	// Rules are Redis ACL rules with hashed passwords, parsed by package router/acl. An empty string removes the user.
	Rules string `json:"rules,omitempty"`
	// Was must equal the user's current rules, which prevents lost updates.
	Was string `json:"was,omitempty"`
	// Extended marks rules that require state format 6. An older node cannot parse them and would lock the user out.
	Extended bool `json:"extended,omitempty"`
}

func (b UserSet) typeName() string { return "user-set" }

func (b UserSet) since() Format {
	if b.Extended {
		return 6
	}
	return 5
}

func (b UserSet) describe(*State) string {
	switch {
	case b.Rules == "":
		return fmt.Sprintf("user %s removed", b.Name)
	case b.Was == "":
		return fmt.Sprintf("user %s added", b.Name)
	}
	return fmt.Sprintf("user %s changed", b.Name)
}

func (b UserSet) apply(s *State, _ Command, _ uint64) *Error {
	if err := checkFields(field{"user", b.Name}); err != nil {
		return err
	}
	switch {
	case b.Name == "":
		return refuse(CodeBadArg, "the user has no name")
	case len(b.Rules) > maxRules:
		return refuse(CodeBadArg, "the rules of user %s have more than %d bytes", b.Name, maxRules)
	case s.Users[b.Name] != b.Was:
		return refuse(CodeStale, "user %s was modified concurrently", b.Name).hint("check the current state and retry")
	case b.Was == "" && len(s.Users) >= MaxUsers:
		return refuse(CodeBadArg, "the limit of %d users is reached", MaxUsers)
	}
	users := maps.Clone(s.Users)
	if users == nil {
		users = map[string]string{}
	}
	if users[b.Name] = b.Rules; b.Rules == "" {
		delete(users, b.Name)
	}
	s.Users = users
	if name := UserPrefix + b.Name; b.Rules == "" || s.Recovered.IsUndone(name) && (b.Rules == b.Was || s.Fingerprints()[name] == s.Recovered.Undone[name]) {
		s.settleCredential(name)
	}
	return nil
}

// maxPerUser is the maximum length of a PerUser setting in bytes.
const maxPerUser = 16 << 10

// PerUser returns the numbers of a setting such as "batch=20,default=500" by user name.
func (s Settings) PerUser(name string) map[string]int {
	limits, _ := parsePerUser(s.Text(name))
	return limits
}

func parsePerUser(value string) (map[string]int, error) {
	if value == "" {
		return nil, nil
	}
	if len(value) > maxPerUser || !utf8.ValidString(value) || !isWord(value) {
		return nil, fmt.Errorf("the value must be a list without spaces, such as batch=20,default=500, of at most %d bytes", maxPerUser)
	}
	limits := map[string]int{}
	for pair := range strings.SplitSeq(value, ",") {
		at := strings.LastIndexByte(pair, '=')
		n, err := strconv.ParseInt(pair[at+1:], 10, 32)
		switch user := pair[:max(at, 0)]; {
		case user == "" || err != nil || n < 1:
			return nil, fmt.Errorf("%q is not a user with a number above 0, such as default=500", clip(pair))
		case limits[user] != 0:
			return nil, fmt.Errorf("user %s is listed twice", clip(user))
		default:
			limits[user] = int(n)
		}
	}
	return limits, nil
}
