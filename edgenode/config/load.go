package config

import "github.com/edgefleet/edgefleet/fleet/sys/configfile"

// Load reads and validates the configuration file at path. Errors have the form "<path>:<line>: <field>: <message>".
func Load(path string) (Config, error) {
	s := initialConfig()
	err := configfile.Load(path, &s, func() error {
		s = s.withDefaults()
		return s.validate()
	})
	if err != nil {
		return Config{}, err
	}
	return s, nil
}
