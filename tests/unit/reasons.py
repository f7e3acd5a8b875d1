"""Helper for scenario tests that compares reasons by their rendered text."""


class because:
    """Equals any value whose text is ``sentence``; an empty sentence equals a missing reason."""

    def __init__(self, sentence):
        self.sentence = str(sentence)

    def __eq__(self, other):
        return str(other or "") == self.sentence

    def __hash__(self):
        return hash(self.sentence)

    def __repr__(self):
        return f"because({self.sentence!r})"

    def __str__(self):
        return self.sentence
