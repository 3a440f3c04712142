package topology

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"strings"
	"time"
)

const (
	// MaxTokens is the maximum number of stored join tokens.
	MaxTokens = 1000
	// tokenRetention is how long an expired token is kept, so that using it yields a specific error.
	tokenRetention  = 24 * time.Hour
	tokenNameLength = 8 // bytes
)

// Token is the stored form of a join token. The token's text is never stored.
type Token struct {
	// Key is a hash of the token's text. It authenticates the peer handshake, but joining requires the token itself.
	Key string `json:"key"`
	// Until is the expiry time in Unix milliseconds.
	Until int64 `json:"until"`
	// Node and Incarnation identify the node that redeemed the token, if any.
	Node        string `json:"node,omitempty"`
	Incarnation string `json:"incarnation,omitempty"`
	// Reusable is set if the token admits any number of nodes, and also grants the node passwords.
	Reusable bool `json:"reusable,omitempty"`
}

// NewToken builds a token from a random string. Its prefix, the token's name, is a checksum that lets typos be detected locally.
func NewToken(random string) string {
	random = strings.ToLower(random)
	return hashOfToken("name", random)[:tokenNameLength] + "-" + random
}

// ReadToken returns a token's name and key, or an error if it is malformed.
func ReadToken(text string) (name, key string, err error) {
	name, random, _ := strings.Cut(text, "-")
	if random == "" || NewToken(random) != text {
		return "", "", refuse(CodeBadArg, "the token is mistyped or truncated").hint("copy the complete token from CODIS.NODE TOKEN")
	}
	return name, hashOfToken("key", random), nil
}

func hashOfToken(label, random string) string {
	sum := sha256.Sum256([]byte("codis join token " + label + " " + random))
	return hex.EncodeToString(sum[:])
}

// TokenAdd stores a new join token.
type TokenAdd struct {
	Name     string `json:"name"`
	Key      string `json:"key"`
	Until    int64  `json:"until"`
	Reusable bool   `json:"reusable,omitempty"`
}

func (b TokenAdd) typeName() string { return "token-add" }

func (b TokenAdd) since() Format {
	if b.Reusable {
		return 8
	}
	return 5
}

func (b TokenAdd) describe(*State) string {
	if b.Reusable {
		return fmt.Sprintf("token %s created, valid for any number of joins until %s", b.Name, atMinute(b.Until))
	}
	return fmt.Sprintf("token %s made, with which a node can join until %s", b.Name, atMinute(b.Until))
}

func (b TokenAdd) apply(s *State, c Command, _ uint64) *Error {
	if err := checkFields(field{"token", b.Name}, field{"key", b.Key}); err != nil {
		return err
	}
	tokens := map[string]Token{}
	maps.Copy(tokens, s.Tokens)
	maps.DeleteFunc(tokens, func(_ string, t Token) bool { return t.Until+tokenRetention.Milliseconds() < c.At })
	if _, taken := tokens[b.Name]; taken {
		return refuse(CodeExists, "token %s already exists", b.Name)
	}
	if len(b.Name) != tokenNameLength || len(b.Key) != 2*sha256.Size {
		return refuse(CodeBadArg, "invalid token")
	}
	if len(tokens) >= MaxTokens {
		return refuse(CodeBusy, "the limit of %d tokens is reached", MaxTokens).hint("tokens are deleted a day after they expire; use shorter lifetimes when adding many nodes")
	}
	tokens[b.Name] = Token{Key: b.Key, Until: b.Until, Reusable: b.Reusable}
	s.Tokens = tokens
	return nil
}

// TokenUse redeems a token for a node. The same node may redeem it again, in case the reply was lost.
type TokenUse struct {
	Name        string `json:"name"`
	Node        string `json:"node"`
	Incarnation string `json:"incarnation"`
}

func (b TokenUse) typeName() string { return "token-use" }
func (b TokenUse) since() Format    { return 5 }

func (b TokenUse) describe(*State) string {
	return fmt.Sprintf("token %s used by node %s", b.Name, b.Node)
}

func (b TokenUse) apply(s *State, c Command, _ uint64) *Error {
	if err := checkFields(field{"node", b.Node}, field{"incarnation", b.Incarnation}); err != nil {
		return err
	}
	token, known := s.Tokens[b.Name]
	var refusal *Error
	switch {
	case !known:
		refusal = refuse(CodeBadArg, "the cluster has no such token")
	case b.Node == "" || b.Incarnation == "":
		return refuse(CodeBadArg, "the node has no name")
	case token.Incarnation == b.Incarnation:
		return nil
	case token.Incarnation != "":
		refusal = refuse(CodeBadArg, "node %s has already used token %s, and tokens are single-use", token.Node, b.Name)
	case token.Until <= c.At:
		refusal = refuse(CodeBadArg, "token %s expired at %s", b.Name, atMinute(token.Until))
	case token.Reusable:
		return nil
	default:
		tokens := maps.Clone(s.Tokens)
		token.Node, token.Incarnation = b.Node, b.Incarnation
		tokens[b.Name] = token
		s.Tokens = tokens
		return nil
	}
	return refusal.hint("create a new one with CODIS.NODE TOKEN")
}

func atMinute(ms int64) string { return time.UnixMilli(ms).UTC().Format("2006-01-02 15:04 UTC") }
