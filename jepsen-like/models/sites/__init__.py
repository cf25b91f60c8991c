"""The parts of the model of edge sites. Start with `edge_sites.py` in the parent directory."""
