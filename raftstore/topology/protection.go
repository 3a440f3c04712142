package topology

// ProtectionFormat is the first format that records Node.Protection.
const ProtectionFormat Format = 6

// Protection describes how a node authenticates clients. Every node gives access to all data,
// so a cluster is only as protected as its weakest node. It holds no secrets.
type Protection struct {
	// Known is false until the node has announced its protection.
	Known bool `json:"known,omitempty"`
	// Password and AdminPassword report that --password and --admin-password are set.
	Password      bool `json:"password,omitempty"`
	AdminPassword bool `json:"admin_password,omitempty"`
	// Certificates reports that all TCP client ports require a client certificate.
	Certificates bool `json:"certificates,omitempty"`
	// Waived reports that the operator allows this node to have weaker authentication than the others.
	Waived bool `json:"waived,omitempty"`
}

// Union returns a Protection with every safeguard that is set in p or other.
func (p Protection) Union(other Protection) Protection {
	return Protection{
		Known: p.Known || other.Known, Password: p.Password || other.Password,
		AdminPassword: p.AdminPassword || other.AdminPassword, Certificates: p.Certificates || other.Certificates,
	}
}

// Lacks returns the command-line flags that a node must set to match the required protection, ignoring Waived. A password
// substitutes for client certificates but not the reverse, because certificates do not protect the HTTP port.
func (p Protection) Lacks(required Protection) (flags []string) {
	switch {
	case !p.Known:
		return nil
	case required.Password && !p.Password:
		flags = append(flags, "--password")
	case required.Certificates && !p.Certificates && !p.Password:
		flags = append(flags, "client authentication (--password, or --tls-auth-clients yes with --tls-addr equal to --addr)")
	}
	if required.AdminPassword && !p.AdminPassword {
		flags = append(flags, "--admin-password")
	}
	return flags
}

// Protection returns the union of all members' protection.
func (s *State) Protection() (all Protection) {
	for _, node := range s.Nodes {
		all = all.Union(node.Protection)
	}
	return all
}

func (p Protection) since() Format {
	if p == (Protection{}) {
		return oldestFormat
	}
	return ProtectionFormat
}

func (n Node) since() Format         { return max(n.Protection.since(), labelFormat(n.Site)) }
func (b NodeJoin) since() Format     { return b.Node.since() }
func (b NodeAnnounce) since() Format { return b.Node.since() }
