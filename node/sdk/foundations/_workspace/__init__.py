"""The agent of a workspace: the process of its job. It starts tools, forwards requests to them, and measures.

It decides nothing. The node saves the files, checks who may connect, and stops a workspace that is idle.
"""
